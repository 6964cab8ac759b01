"""An unchanged Django project on three members, used while their leader fails."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

import pytest

from dqlite_node import LocalCluster
from tests.support.components import need

pytestmark = [pytest.mark.programs, pytest.mark.versions]

GROUPS = 8
#: No election for three seconds but the test's own: Django repeats no transaction.
PATIENT = {"network_latency_ms": 200}
PROGRAM = Path(__file__).parent / "programs" / "groups.py"
BY_MONTH = """
from django.contrib.auth.models import User
from django.db.models import Count, StdDev
from django.db.models.functions import MD5, TruncMonth
months = User.objects.annotate(month=TruncMonth("date_joined")).values("month")
print([each["number"] for each in months.annotate(number=Count("id"))])
ann = User.objects.get(username__regex="^a.n$")
print(User.objects.aggregate(spread=StdDev("id")), ann.username)
"""
IN_BULK = """
from django.contrib.auth.models import Group
groups = Group.objects.bulk_create(Group(name=str(number)) for number in range(3000))
print(len(Group.objects.in_bulk([each.pk for each in groups])), Group.objects.all().delete()[0])
"""
REBUILD = """
from django.contrib.auth.models import Permission
from django.db import connection, models
query = "SELECT * FROM sqlite_stat1 WHERE tbl = 'auth_permission' ORDER BY idx"
connection.cursor().execute("PRAGMA optimize")
before = connection.cursor().execute(query).fetchall()
longer = models.CharField(max_length=300)
longer.set_attributes_from_name("name")
with connection.schema_editor() as editor:
    editor.alter_field(Permission, Permission._meta.get_field("name"), longer)
print(len(before), connection.cursor().execute(query).fetchall() == before)
"""


@pytest.fixture
def project(tmp_path):
    """Run commands in the folder of a new project."""
    need("django", "'Django>=5.2'")
    environment = {
        **os.environ,
        "DJANGO_SETTINGS_MODULE": "shop.settings",
        "DJANGO_SUPERUSER_PASSWORD": "secret",
        "PYTHONPATH": str(tmp_path),
    }

    def run(*words, start=subprocess.run, **options):
        command = [sys.executable, *map(str, words)]
        return start(
            command, cwd=tmp_path, env=environment, stdout=subprocess.PIPE, text=True, **options
        )

    run("-m", "django", "startproject", "shop", ".", check=True)
    return run


def test_unmodified_django_project_keeps_working_through_a_failover(project):
    project("manage.py", "migrate", check=True)
    user = ("--username", "ann", "--email", "ann@example.com")
    project("manage.py", "createsuperuser", "--noinput", *user, check=True)
    below = ("-m", "dqlite_dbapi", "run", sys.executable)
    with LocalCluster(3, functions=["django"], **PATIENT) as cluster:
        url = f"dqlite://{','.join(cluster.addresses)}/shop?connect_timeout=60"
        project("-m", "dqlite_dbapi", "link", "db.sqlite3", url, check=True)
        assert "No migrations to apply" in project(*below, "manage.py", "migrate").stdout
        found = project(*below, "manage.py", "shell", "-v0", "-c", BY_MONTH, check=True)
        assert found.stdout == "[1]\n{'spread': 0.0} ann\n"
        pipes = {"stdin": subprocess.PIPE, "bufsize": 1}
        with project(*below, PROGRAM, start=subprocess.Popen, **pipes) as program:
            for number in range(GROUPS):
                if number == 3:  # between two requests: a transaction would be lost
                    cluster.kill(cluster.leader_index())
                program.stdin.write("\n")
                assert program.stdout.readline() == f"{number}\n"
        assert program.returncode == 0


def test_django_migrates_and_bulk_inserts_on_a_new_database(project):
    """Django 6 asks the connection for its limits, and the module for SQLite's version."""
    with LocalCluster(1, functions=["django"]) as cluster:
        link = f"--link=db.sqlite3=dqlite://{cluster.addresses[0]}/shop"
        manage = ("-m", "dqlite_dbapi", "run", link, sys.executable, "manage.py")
        project(*manage, "migrate", check=True)
        found = project(*manage, "shell", "-v0", "-c", IN_BULK + REBUILD, check=True)
        assert found.stdout == "3000 3000\n2 True\n"
