"""Keeps DROP TABLE and REPLACE from deleting or changing the rows that refer to a table."""
