"""CSV import."""
