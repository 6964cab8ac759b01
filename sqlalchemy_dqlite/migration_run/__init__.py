"""A run of migrations: one at a time, stored as it was logged, with foreign keys kept whole."""
