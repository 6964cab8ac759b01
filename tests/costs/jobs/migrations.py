"""Alembic's commands, with its own env.py. Each includes a new engine and its connection."""

from __future__ import annotations

from alembic import command

from tests.costs.jobs.orm import engine_with, models
from tests.support.migrations import Migrations


def _tables(count):
    return [f"CREATE TABLE t{n} (id INTEGER PRIMARY KEY, name TEXT)" for n in range(count)]


def _project(site, revisions=()):
    """Return a project of which only a first, empty revision has run."""
    project = Migrations(site.folder, site.engine_url)
    project.add("pass")
    command.upgrade(project.config, "head")
    for each in revisions:
        project.add(each)
    return project


def _upgrade(site, revisions):
    project = _project(site, revisions)
    with site.measured():
        command.upgrade(project.config, "head")


def _create_table(number):
    return f"op.create_table('new{number}', sa.Column('id', sa.Integer, primary_key=True))"


def check(site, tables):
    engine_with(site, metadata := models(tables))
    project = _project(site)
    project.use(metadata)
    with site.measured():
        command.check(project.config)


def upgrade_with_nothing_to_do(site, tables):
    site.prepare(*_tables(tables))
    _upgrade(site, [])


def revisions_that_create_a_table(site, count):
    _upgrade(site, map(_create_table, range(count)))


def revisions_that_add_a_column(site, count):
    site.prepare(*_tables(count))
    _upgrade(site, [f"op.add_column('t{n}', sa.Column('note', sa.Text))" for n in range(count)])


def add_a_column_beside_views(site, views):
    site.prepare(*_tables(1), *(f"CREATE VIEW v{n} AS SELECT id FROM t0" for n in range(views)))
    _upgrade(site, ["op.add_column('t0', sa.Column('note', sa.Text))"])


def rebuild_one_table_of_many(site, tables):
    site.prepare(*_tables(tables), "INSERT INTO t0 (name) VALUES ('tea')")
    rebuild = """
    with op.batch_alter_table("t0", recreate="always") as batch:
        batch.alter_column("name", nullable=False)
    """
    _upgrade(site, [rebuild])


def revisions_after_cleaned_parents(site, count):
    """The first revision deletes from `count` parent tables, and as many revisions follow."""
    children = [f"CREATE TABLE child{n} (parent INTEGER REFERENCES t{n})" for n in range(count)]
    site.prepare(*_tables(count), *children)
    clean = "\n".join(f"op.execute('DELETE FROM t{n} WHERE name IS NULL')" for n in range(count))
    _upgrade(site, [clean, *map(_create_table, range(count))])


def revision_that_creates_triggers(site, count):
    site.prepare(*_tables(count), "CREATE TABLE audit (id, name)")
    body = "BEGIN INSERT INTO audit VALUES (new.id, new.name); END"
    triggers = [f"CREATE TRIGGER audit{n} AFTER UPDATE ON t{n} {body}" for n in range(count)]
    _upgrade(site, ["\n".join(f"op.execute({each!r})" for each in triggers)])
