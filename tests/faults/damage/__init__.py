"""Flipped bits and cut ends in each kind of stored file; see tests/faults/README.md."""
