"""Checks of quantitative targets on real processes (see README.md)."""
