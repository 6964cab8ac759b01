"""Checks that a program is told the truth about its transactions, wherever it is interrupted.

The program goes on as a worker does: it catches errors, and runs its next job on the same
connection or pool. A second connection sees what is committed. Only public names are used.
"""
