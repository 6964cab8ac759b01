"""What `Node` runs in the application's process."""
