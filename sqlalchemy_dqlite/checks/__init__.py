"""Checks for schemas and values that SQLite treats differently than their authors expect."""
