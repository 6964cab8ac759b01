"""Socket I/O, blocking and for asyncio: runs the flows of `protocol` and `core`."""
