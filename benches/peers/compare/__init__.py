"""Measures Cribwork and its peers side by side, and prints one table. ../../README.md describes the method."""
