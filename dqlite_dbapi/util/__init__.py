"""Helpers for files, logs and terminals."""
