"""Alembic support."""
