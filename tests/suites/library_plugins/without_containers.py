"""pytest plugin: empty modules for the database containers that advanced-alchemy's tests import."""

import sys
from types import ModuleType

SERVERS = "bigquery cockroachdb mssql mysql oracle postgres rustfs spanner"


class Empty(ModuleType):
    """Has an empty class for each name in capitals, since only annotations use them."""

    def __getattr__(self, name):
        if not name[0].isupper():
            raise AttributeError(name)
        return type(name, (), {})


for module in (
    *("google", "google.cloud", "google.cloud.spanner"),
    *("pytest_databases", "pytest_databases.docker"),
    *(f"pytest_databases.docker.{server}" for server in SERVERS.split()),
):
    sys.modules[module] = Empty(module)
