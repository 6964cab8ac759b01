"""A member's work with its peers: the member list, membership, roles, and care of its copy."""
