"""The data directory: its layout, its state files, and errors for those that are damaged."""
