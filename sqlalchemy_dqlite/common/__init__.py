"""What all other parts use. It imports none of them."""
