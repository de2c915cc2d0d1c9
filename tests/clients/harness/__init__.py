"""Clusters of real processes, and the helpers that the suites and the figures share."""
