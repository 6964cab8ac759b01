"""JupyterHub: manage users, groups and tokens, and restart after migrations."""

from __future__ import annotations

import socket
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import requests
from jupyterhub.proxy import Proxy
from steps import PASSWORD, Api, run

CONFIG = """
c.JupyterHub.db_url = {url!r}
c.JupyterHub.bind_url = c.JupyterHub.hub_bind_url = {address!r}
c.JupyterHub.proxy_class = "run_jupyterhub.NoProxy"
c.JupyterHub.authenticator_class = "null"
c.JupyterHub.services = [dict(name="job", api_token={token!r})]
c.JupyterHub.load_roles = [dict(name="admin", services=["job"])]
"""


class NoProxy(Proxy):
    """Replaces the default proxy, which needs Node.js. Requests go straight to the hub."""

    should_start = False

    async def add_route(self, *route: Any) -> None:
        """Ignore the route."""

    async def get_all_routes(self) -> dict[str, Any]:
        """Return no routes."""
        return {}


@contextmanager
def hub(url: str) -> Iterator[Api]:
    """Run the hub on a free port. It upgrades its database if necessary."""
    with socket.create_server(("127.0.0.1", 0)) as free:
        address = f"http://127.0.0.1:{free.getsockname()[1]}"
    config = CONFIG.format(url=url, address=address, token=PASSWORD)
    Path("jupyterhub_config.py").write_text(config, encoding="utf-8")
    command = ["jupyterhub", "--upgrade-db"]
    with subprocess.Popen(command, stderr=subprocess.PIPE, text=True) as process:
        try:
            for line in process.stderr:
                print(line, end="")
                if "JupyterHub is now running" in line:
                    break
            else:
                sys.exit("the hub did not start")
            api = Api(
                lambda url, **rest: requests.request(url=url, timeout=60, **rest),
                f"{address}/hub/api",
            )
            api.headers["Authorization"] = f"token {PASSWORD}"
            yield api
        finally:
            process.terminate()
            print(process.stderr.read())


def main(url: str) -> None:
    """Check that users keep their groups and tokens, and that a deleted user loses them."""
    with hub(url) as api:
        names = ["ada", "zoë", "bob"]
        api("POST /users", {"usernames": names}, 201)
        api("POST /users/ada", status=409)
        api("POST /groups/staff", {"users": names}, 201)
        api("PUT /groups/staff/properties", {"memory": 2.5, "rooms": ["a", "b"]})
        tokens = {
            name: api(f"POST /users/{name}/tokens", {"expires_in": 3600}, 201)["token"]
            for name in names
        }
        api("PATCH /users/zoë", {"admin": True})
        api("DELETE /users/bob", status=204)
        api("POST /users/eve", status=201)  # She gets the key that has just become free.
    run("python -m jupyterhub.dbutil alembic downgrade -4")
    with hub(url) as api:
        assert sorted(api("GET /groups/staff")["users"]) == ["ada", "zoë"]
        api("GET /users?sort=name&offset=1&limit=2")
        api("GET /users/ada/tokens")
        api.headers["Authorization"] = f"token {tokens['ada']}"
        assert api("GET /user")["name"] == "ada"
        api("DELETE /users/eve", status=403)
        api.headers["Authorization"] = f"token {tokens['bob']}"
        api("GET /user", status=403)


if __name__ == "__main__":
    main(sys.argv[1])
