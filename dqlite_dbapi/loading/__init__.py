"""From a local SQLite file or script to a cluster."""
