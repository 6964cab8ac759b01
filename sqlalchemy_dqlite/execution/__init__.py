"""What happens to a compiled statement: it is fitted, sent, and its error explained."""
