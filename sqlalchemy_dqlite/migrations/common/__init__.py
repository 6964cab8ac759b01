"""What all parts of a migration use."""
