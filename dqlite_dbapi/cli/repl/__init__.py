"""`dqlite-py shell`: SQL and dot commands, from a terminal or a script."""
