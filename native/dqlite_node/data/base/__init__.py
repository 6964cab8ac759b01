"""The base: the database files as of the last checkpoint, with their page checksums."""
