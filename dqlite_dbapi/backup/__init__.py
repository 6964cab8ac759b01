"""From a cluster to a local SQLite file."""
