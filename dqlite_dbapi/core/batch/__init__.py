"""Runs `executemany`, `execute_batch` and scripts in few round trips."""
