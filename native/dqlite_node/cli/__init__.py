"""`python -m dqlite_node`, and the commands of `dqlite-py` that read data directories and archives.

`dqlite-py --help` imports the latter, so they import the rest of `dqlite_node` when they run.
"""
