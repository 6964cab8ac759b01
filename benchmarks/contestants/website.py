"""Pages of an unchanged Django website. Usage: website.py file|members ADDRESSES DATABASE.

A page takes 30 queries of the ORM, one after the other, and shows what they return.
"""

from __future__ import annotations

import sys
import tempfile

import django
import harness
from django.conf import settings
from django.db import connection, models, transaction
from django.template import Context, Engine
from harness import Reply

from dqlite_dbapi import sqlite3

PRODUCTS = 500
QUERIES = 30
TEMPLATE = "<table>{% for p in products %}<tr><td>{{ p.name }}<td>{{ p.price }}{% endfor %}"


class Contestant:
    """One connection, which serves all pages."""

    def __init__(self, kind: str, addresses: str, database: str) -> None:
        # The members' data is in memory, too.
        self._folder = tempfile.TemporaryDirectory(dir="/dev/shm")
        name = f"dqlite://{addresses}/{database}"
        if kind == "file":
            name = f"{self._folder.name}/shop.db"
        engine = {"ENGINE": "django.db.backends.sqlite3", "NAME": name}
        settings.configure(DATABASES={"default": engine}, USE_TZ=True)
        django.setup()

        self._template = Engine().from_string(TEMPLATE)
        self._product = type("Product", (models.Model,), {
            "name": models.TextField(), "price": models.FloatField(db_index=True),
            "__module__": __name__, "Meta": type("Meta", (), {"app_label": "shop"}),
        })  # fmt: skip

        with connection.schema_editor() as editor:
            editor.create_model(self._product)
        products = [self._product(name=f"tea {n}", price=n / 4) for n in range(PRODUCTS)]
        self._product.objects.bulk_create(products)

    def prepare(self, _n: int, _m: int) -> Reply:
        """The table is there already."""
        return {}

    def _show(self) -> None:
        products = self._product.objects
        found = [products.get(pk=number) for number in range(1, QUERIES - 1)]
        found += products.filter(price__gt=5).order_by("price")[:20]
        assert products.filter(price__lt=5).count()
        assert "tea 7" in self._template.render(Context({"products": found}))

    def _save(self) -> None:
        with transaction.atomic():
            self._product.objects.filter(pk=7).update(price=models.F("price") + 1)
        self._show()

    def show(self, n: int, _: int) -> Reply:
        """Serve `n` pages."""
        return harness.repeat(self._show, n)

    def save(self, n: int, _: int) -> Reply:
        """Serve `n` pages, each after a change was saved."""
        return harness.repeat(self._save, n)


if __name__ == "__main__":
    sqlite3.install()
    harness.serve(Contestant(*sys.argv[1:]))
