"""Restoring databases to a point in time, from an archive or from a member's history."""
