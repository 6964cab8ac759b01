"""A job that knows only the URL."""

import db

db.hit(db.engine(None))
