"""Reads tables and indexes for the inspector."""
