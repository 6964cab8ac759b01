"""What runs in a member's own process. It begins in `child`, and `member` decides."""
