"""Helpers of the build backend: they fetch, verify and compile the pinned C libraries."""
