"""A run: its lock, its transactions and its other connections."""
