"""Defaults, indexes and options of a schema's objects."""
