"""Cluster membership: bootstrap, joining, roles, handover, and fencing of replaced clusters."""
