"""Implements Alembic's schema operations: batch mode, ALTER TABLE, and autogenerate."""
