"""Django's backend for SQLite, with dqlite in place of the module `sqlite3`."""

import db

import dqlite_dbapi.sqlite3

dqlite_dbapi.sqlite3.install()
member = db.member(functions=["django"])

SECRET_KEY = "for tests"
ALLOWED_HOSTS = ["127.0.0.1"]
ROOT_URLCONF = "website.urls"
INSTALLED_APPS = ["django.contrib.contenttypes", "django.contrib.auth", "website"]
DATABASES = {
    "default": {"ENGINE": "django.db.backends.sqlite3", "NAME": db.url(functions="django")}
}
