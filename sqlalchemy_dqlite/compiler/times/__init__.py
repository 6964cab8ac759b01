"""Computes with times and intervals."""
