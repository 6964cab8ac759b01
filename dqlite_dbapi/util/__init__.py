"""Helpers that know nothing of dqlite: files, logs, terminals, and FastAPI's dependencies."""
