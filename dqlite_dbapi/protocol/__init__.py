"""The client's protocol logic, without I/O: flows, which are generators that yield `effects`."""
