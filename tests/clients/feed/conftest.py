"""Fixtures of the feed tests."""

from backup.conftest import s3

__all__ = ["s3"]
