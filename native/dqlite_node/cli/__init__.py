"""The commands of `dqlite-py` that read data directories and archives.

`dqlite-py --help` imports all of them, so they import the rest of `dqlite_node` when they run.
"""
