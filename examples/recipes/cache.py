"""A cache in each process, which is emptied when any machine changes the table `prices`.

Set DQLITE_URL. Call `start()` after any fork, as in gunicorn's `post_fork`: a child inherits the
cache, but not the thread.
"""

import logging
import os
import threading
import time

from sqlalchemy import Column, Integer, MetaData, String, Table, create_engine, select

from sqlalchemy_dqlite import wait_for_change

engine = create_engine(os.environ["DQLITE_URL"])
prices = Table("prices", MetaData(), Column("item", String), Column("cents", Integer))
cache = {}


def price_of(item):
    known = cache  # a slow read must not put an old price into the next cache
    if item not in known:
        with engine.connect() as connection:
            known[item] = connection.scalar(select(prices.c.cents).filter_by(item=item))
    return known[item]


def empty_cache_on_change():
    global cache  # noqa: PLW0603
    # With a short timeout, a machine that is cut off soon stops using its old prices.
    waiter = create_engine(engine.url.update_query_dict({"timeout": "5"}))
    version = 0
    while True:
        try:
            version = wait_for_change(waiter, prices, after=version)
        except Exception:  # if this thread ended, the cache would stay for ever
            logging.exception("cannot wait for new prices")
            time.sleep(1)
        cache = {}


def start():
    threading.Thread(target=empty_cache_on_change, daemon=True).start()
