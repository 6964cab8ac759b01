"""A script with cursors: adds the products, and prints the first orders as they are stored."""

import os
from contextlib import closing

import dqlite_dbapi

PRODUCTS = [("tea", 2.50), ("cup", 7.50), ("pot", 19.99)]

with closing(dqlite_dbapi.connect(os.environ["SHOP_URL"].partition("&")[0])) as db:
    cursor = db.cursor()
    cursor.executemany("INSERT OR IGNORE INTO products (name, price) VALUES (?, ?)", PRODUCTS)
    db.commit()
    cursor.execute("SELECT * FROM orders WHERE number BETWEEN ? AND ? ORDER BY id", (1, 3))
    print(cursor.fetchall())
