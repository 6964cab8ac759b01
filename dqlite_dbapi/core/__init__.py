"""Connections, cursors, pools and the cluster client of both APIs: no socket, thread or await."""
