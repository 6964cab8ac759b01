"""The steps that fit a statement to an execution, and the stored definitions that they read."""
