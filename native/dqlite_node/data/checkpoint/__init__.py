"""Checkpoints: writing committed log entries to the database files, and checking those files."""
