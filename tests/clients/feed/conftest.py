"""Fixtures of the feed tests."""

from backup.conftest import isolated, s3

__all__ = ["isolated", "s3"]
