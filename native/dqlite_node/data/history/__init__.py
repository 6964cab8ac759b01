"""The local history for point-in-time restores: undo pages, log segments and retention."""
