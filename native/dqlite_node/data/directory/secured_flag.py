"""The flag `member.secured`, which prevents serving secured data without authentication.

A secret is easily lost, as under `sudo`. To open a directory, an operator removes the file.
"""

from __future__ import annotations

from pathlib import Path

from dqlite_dbapi.util.durable import set_flag
from dqlite_dbapi.util.escaping import shell_words
from dqlite_node.data.directory.file_names import SECURED_FILE, USERS_FILE
from dqlite_node.data.directory.foreign_files import has_own_content
from dqlite_node.errors import NodeStartError
from dqlite_node.pinned_directory import with_real_path


def mark_secured(directory: Path) -> None:
    """Record that the data needs a secret or certificates; it is on disk when this returns."""
    if not (directory / SECURED_FILE).exists():
        set_flag(directory / SECURED_FILE)


def is_secured(directory: Path) -> bool:
    """Whether the data has had a secret or certificates, and no operator has opened it since."""
    return bool(_evidence(directory))


def check_not_secured(directory: Path, address: str) -> None:
    """Raise NodeStartError if a member must not serve the directory to everybody at `address`."""
    if evidence := _evidence(directory):
        files = shell_words(*(with_real_path(str(each)) for each in evidence))
        raise NodeStartError(
            f"data directory {directory} has been secured, but the member has neither a secret nor"
            " a certificate, so anybody could read and change its data",
            address=address,
            hint="give it its secret (secret_file, --secret-file, DQLITE_SECRET_FILE) or its"
            " certificate; sudo and cron drop environment variables. To open the directory on"
            f" purpose, run `rm {files}`",
        )


def _evidence(directory: Path) -> list[Path]:
    flag = directory / SECURED_FILE
    evidence = [flag] if flag.exists() else []

    # Only members with a secret write USERS_FILE; a directory of format 4 has no other sign.
    users = directory / USERS_FILE
    if has_own_content(users):
        evidence.append(users)
    return evidence
