"""Keystone: set it up, manage users and roles, and issue and revoke tokens."""

from __future__ import annotations

import os
import sys
from pathlib import Path

from steps import PASSWORD, Api, run
from werkzeug.test import Client

CONFIG = """
[DEFAULT]
use_stderr = true
[database]
connection = {url}
[identity]
password_hash_rounds = 4
[fernet_tokens]
key_repository = keys
[fernet_receipts]
key_repository = keys
[credential]
key_repository = keys
"""


def set_up(url: str) -> Api:
    """Run the whole history and the bootstrap, which has to cope with its own rows."""
    Path("keystone.conf").write_text(CONFIG.format(url=url), encoding="utf-8")
    manage = "keystone-manage --config-file keystone.conf"
    run(f"{manage} fernet_setup --keystone-user {os.getuid()} --keystone-group {os.getgid()}")
    run(f"{manage} db_sync")
    for _ in range(2):
        run(f"{manage} bootstrap --bootstrap-password {PASSWORD} --bootstrap-region-id north")
    os.environ["OS_KEYSTONE_CONFIG_DIR"] = os.getcwd()
    from keystone.wsgi.api import application

    return Api(Client(application).open, "/v3")


def log_in(api: Api, name: str, project: str, password: str = PASSWORD, status: int = 201) -> str:
    """Return a token of a user for a project."""
    domain = {"id": "default"}
    user = {"name": name, "domain": domain, "password": password}
    identity = {"methods": ["password"], "password": {"user": user}}
    scope = {"project": {"name": project, "domain": domain}}
    api("POST /auth/tokens", {"auth": {"identity": identity, "scope": scope}}, status)
    return api.response.headers.get("X-Subject-Token", "")


def main(url: str) -> None:
    """Give users a role through a group, and take it away again."""
    api = set_up(url)
    api.headers["X-Auth-Token"] = log_in(api, "admin", "admin")

    def create(kind: str, **fields: object) -> str:
        return api(f"POST /{kind}s", {kind: fields}, 201)[kind]["id"]

    project = create("project", name="shop", tags=["eu"])
    group, role = create("group", name="staff"), create("role", name="seller")
    users = {name: create("user", name=name, password=PASSWORD) for name in ("ada", "bob", "zoë")}
    api("POST /users", {"user": {"name": "ada"}}, 409)
    api(f"PUT /projects/{project}/groups/{group}/roles/{role}", status=204)
    log_in(api, "ada", "shop", status=401)
    for user in users.values():
        api(f"PUT /groups/{group}/users/{user}", status=204)
    log_in(api, "ada", "shop", "wrong", 401)
    api.headers["X-Subject-Token"] = log_in(api, "ada", "shop")
    api("GET /auth/tokens")
    api("DELETE /auth/tokens", status=204)
    api("GET /auth/tokens", status=404)
    del api.headers["X-Subject-Token"]
    api(f"PATCH /users/{users['zoë']}", {"user": {"enabled": False}})
    log_in(api, "zoë", "shop", status=401)
    api(f"DELETE /users/{users['bob']}", status=204)
    assert len(api(f"GET /groups/{group}/users")["users"]) == 2
    assert len(api("GET /users?name__istartswith=AD")["users"]) == 2
    api("GET /projects?tags=eu")
    api("GET /role_assignments?effective&include_names")


if __name__ == "__main__":
    main(sys.argv.pop())  # Keystone parses the arguments, too.
