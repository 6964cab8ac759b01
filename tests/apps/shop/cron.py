"""A job that imports the application."""

import flask_app

flask_app.home()
