"""The application's side of a member: starting, watching and stopping its process."""
