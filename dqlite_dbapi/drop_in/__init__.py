"""The implementation of `dqlite_dbapi.sqlite3`, the drop-in replacement for `sqlite3`."""
