"""Computes with decimals."""
