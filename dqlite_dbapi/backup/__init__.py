"""Copies a database from a cluster to a local SQLite file, and checks the copy."""
