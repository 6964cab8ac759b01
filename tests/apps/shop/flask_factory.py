"""Flask, with a factory that keeps only the engine."""

import gc

import db
from flask import Flask


def create_app():
    engine = db.engine(db.member())
    app = Flask(__name__)

    @app.get("/")
    def home():
        gc.collect()
        return db.hit(engine)

    return app
