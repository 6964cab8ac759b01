"""Loads a local SQLite file or an SQL script into a cluster."""
