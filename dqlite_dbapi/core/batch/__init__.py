"""Runs `executemany` and scripts in few round trips."""
