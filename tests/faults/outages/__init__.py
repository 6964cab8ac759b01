"""Kills between any two file operations, and power cuts, in each situation of a member."""
