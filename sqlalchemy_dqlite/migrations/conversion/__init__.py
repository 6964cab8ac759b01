"""Converts the stored values of a column when a migration changes its type."""
