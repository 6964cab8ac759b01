"""A seeded life of a cluster beside a model in sqlite3; see tests/faults/README.md."""
