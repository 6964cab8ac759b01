"""Loads CSV files, for `dqlite-py load` and the shell's `.import`."""
