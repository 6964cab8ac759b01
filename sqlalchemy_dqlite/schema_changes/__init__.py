"""What a revision of Alembic changes: batch mode, ALTER TABLE, and autogenerate."""
