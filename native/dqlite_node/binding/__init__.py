"""libdqlite, and the Python functions that it calls."""
