"""Connections: their transactions, the pool, retries and locks."""
