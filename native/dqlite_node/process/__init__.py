"""The code of a member's own process: `child` is its entry point, `member` its state machine."""
