"""Docker gives a container the lowest free IP address, which may have been another member's."""

from __future__ import annotations

import re
import secrets

import pytest

from tests.containers.project import PATIENCE

pytestmark = pytest.mark.timeout(1200)


@pytest.mark.parametrize("access", ["secret", "insecure"])
def test_member_follows_again_after_another_got_its_ip_address(project, access):
    project.environment["DQLITE_SECRET"] = secrets.token_hex(32)
    if access == "insecure":
        file = project.folder / "examples" / "containers" / "compose.yaml"
        file.write_text(re.sub("DQLITE_SECRET: .*", "DQLITE_INSECURE: 1", file.read_text()))
        del project.environment["DQLITE_SECRET"]

    def ip_address(service):
        return project.run(f"docker compose exec {service} hostname --ip-address").strip()

    def command(words):
        """In db1, since a container for the shell would take an address too."""
        return project.run(f"docker compose exec db1 dqlite-py {words}")

    project.run("cd examples/containers && docker compose build")
    for service in ("db1", "db2", "db3"):  # in the order of their addresses
        project.run(f"docker compose up --detach {service}")
    command(f"cluster ready db1:9001,db2:9001,db3:9001 --wait {PATIENCE}")
    command("sql dqlite://db1:9001/app 'CREATE TABLE book (title)'")
    former = ip_address("db2")

    project.run("docker compose stop db2; docker compose restart db3")
    assert ip_address("db3") == former
    # The leader sends this row to db2 too, at its last known address.
    command(f"cluster ready db1:9001,db3:9001 --wait {PATIENCE}")
    command("""sql dqlite://db1:9001/app "INSERT INTO book VALUES ('Emma')" """)
    project.run("docker compose start db2")
    assert ip_address("db2") != former

    command(f"cluster ready db1:9001,db2:9001,db3:9001 --wait {PATIENCE}")
    project.run("docker compose stop db3")  # now a commit needs db2
    command("""sql dqlite://db1:9001/app "INSERT INTO book VALUES ('Faust')" """)
    titles = command("sql dqlite://db1:9001/app 'SELECT title FROM book' --format csv")
    assert titles.split() == ["title", "Emma", "Faust"]
