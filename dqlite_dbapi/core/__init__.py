"""Logic shared by the blocking and asyncio APIs. It uses no sockets, threads or `await`."""
