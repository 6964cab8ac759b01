"""A member's data on disk: the log, the database files, their history, and recovery."""
