"""Continuous archiving to a folder or a bucket, and point-in-time restores."""
