"""Finds the leader, and shares that search among the connections of a process."""
