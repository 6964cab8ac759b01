"""Keeps this member's copy of the data correct: catching up, verification, repair and resync."""
