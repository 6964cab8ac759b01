"""Prints the id of each stored row."""

import db

import dqlite_dbapi

member = db.member()
connection = dqlite_dbapi.connect(db.url())
print(*(row for (row,) in connection.execute("SELECT id FROM hit")))
connection.close()
if member:
    member.close()
