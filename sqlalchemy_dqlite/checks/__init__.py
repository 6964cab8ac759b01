"""Checks that warn of schemas which SQLite treats differently than their authors expect."""
