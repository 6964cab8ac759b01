"""Foreign keys during a migration."""
