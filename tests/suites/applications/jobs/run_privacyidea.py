"""privacyIDEA: check one-time passwords before and after migrations, and search the audit log."""

from __future__ import annotations

import os
import sys
from pathlib import Path

from privacyidea.app import create_app
from steps import PASSWORD, Api, run

#: The test key of RFC 4226, and its first one-time passwords.
KEY, CODES = b"12345678901234567890", ("755224", "287082", "359152")
PIN = "4711"
#: The last revision of version 3.10.
OLD_REVISION = "eac770c0bbed"


def set_up(url: str) -> None:
    """Create the tables and an administrator."""
    Path("enckey").write_bytes(os.urandom(96))
    Path("users").write_text("ada:x:1000:1000:Ada,,,,::\n", encoding="utf-8")
    settings = {
        "SQLALCHEMY_DATABASE_URI": url,
        "PI_ENCFILE": "enckey",
        "PI_UUID_FILE": "uuid",
        "PI_LOGFILE": "privacyidea.log",
        "PI_SUBSCRIPTION_VERSION_CHECK": False,
        "PI_NO_INTERNAL_METRICS": True,  # The number of their rows depends on the clock.
        "PI_AUDIT_NO_SIGN": True,
        "PI_NO_RESPONSE_SIGN": True,
        "PI_HASH_ALGO_PARAMS": {"argon2__rounds": 1, "argon2__memory_cost": 64},
    }
    config = Path("pi.cfg").resolve()
    config.write_text("".join(f"{k} = {v!r}\n" for k, v in settings.items()), encoding="utf-8")
    os.environ["PRIVACYIDEA_CONFIGFILE"] = str(config)
    run("pi-manage setup create_tables")
    run(f"pi-manage admin add admin --password {PASSWORD}")


def is_accepted(api: Api, code: str) -> bool:
    """Whether the user can log in with a one-time password."""
    return api("POST /validate/check", {"user": "ada", "pass": PIN + code})["result"]["value"]


def main(url: str) -> None:
    """Enroll a token, each of whose passwords must work exactly once."""
    set_up(url)
    api = Api(create_app("production", os.environ["PRIVACYIDEA_CONFIGFILE"]).test_client().open)
    api("POST /auth", {"username": "admin", "password": "wrong"}, 401)
    login = api("POST /auth", {"username": "admin", "password": PASSWORD})
    api.headers["Authorization"] = login["result"]["value"]["token"]
    api("POST /resolver/file", {"type": "passwdresolver", "fileName": "users"})
    api("POST /realm/staff", {"resolvers": "file"})
    api("POST /policy/hotp", {"scope": "authorization", "action": "tokentype=hotp"})
    for serial in ("lost", "kept"):
        api("POST /token/init", {"serial": serial, "otpkey": KEY.hex(), "pin": PIN, "user": "ada"})
    api("DELETE /token/lost")
    assert [is_accepted(api, CODES[index]) for index in (0, 0, 1)] == [True, False, True]
    run(f"pi-manage db downgrade {OLD_REVISION}")
    run("pi-manage db upgrade")
    assert [is_accepted(api, CODES[index]) for index in (1, 2)] == [False, True]
    api("GET /token/")
    api("GET /policy/")
    # The search by date has SQL of its own for each dialect.
    assert api("GET /audit/?date=2*&action=*validate*")["result"]["value"]["count"] == 5


if __name__ == "__main__":
    main(sys.argv[1])
