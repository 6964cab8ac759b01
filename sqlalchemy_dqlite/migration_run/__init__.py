"""Runs migrations: their lock, their transactions, and the checks of foreign keys."""
