"""The Raft log on disk: reading, packing and repairing its segments and snapshots."""
