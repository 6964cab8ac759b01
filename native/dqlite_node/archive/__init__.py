"""Continuous archiving to a folder or a bucket."""
