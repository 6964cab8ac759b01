"""The earlier name of `gate.tls`."""

from dqlite_node.gate.tls import TLSFiles, load

__all__ = ["TLSFiles", "load"]
