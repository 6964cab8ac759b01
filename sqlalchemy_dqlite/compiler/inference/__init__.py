"""Finds out what an expression stands for."""
