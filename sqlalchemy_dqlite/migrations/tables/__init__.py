"""Changes one table, in place or by a rebuild."""
