"""Flask, with a member that starts when the module is imported."""

import db
from flask import Flask

member = db.member()
engine = db.engine(member)
app = Flask(__name__)


@app.get("/")
def home():
    return db.hit(engine)
