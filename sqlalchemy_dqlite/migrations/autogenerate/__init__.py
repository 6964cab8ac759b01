"""Compares models with a database."""
