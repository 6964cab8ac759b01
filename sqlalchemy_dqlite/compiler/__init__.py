"""Writes SQL for SQLAlchemy's constructs. `statement` and `ddl` have the compilers.

The folders have plain functions. Most return the SQL of an element that SQLite's dialect would
get wrong, and None for an element that keeps the SQL of that dialect.
"""
