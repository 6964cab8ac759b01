"""An archive in a real store with Object Lock: MinIO, on this machine."""

from __future__ import annotations

import json
import shlex
import shutil
import subprocess
from contextlib import closing, suppress
from http.client import HTTPConnection

import pytest

from dqlite_node.archive import merger
from dqlite_node.archive.base_backups import remove_older
from dqlite_node.archive.restore_points import NEWEST
from dqlite_node.errors import ArchiveError
from dqlite_node.restore.archive_reader import Archive
from tests.node.archive.conftest import KEYS
from tests.node.archive.made_up import restored, store_base
from tests.node.archive.test_damage import write
from tests.node.archive.test_expiry import check_expiry_after_damage
from tests.node.archive.test_merger import merge
from tests.support.components import need
from tests.support.ports import reserve_port
from tests.support.reader import shown
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.release, pytest.mark.programs, pytest.mark.timeout(600)]

PASSWORD = "not-a-secret"
LOCK = {
    "ObjectLockEnabled": "Enabled",
    "Rule": {"DefaultRetention": {"Mode": "COMPLIANCE", "Days": 1}},
}


def find_minio(folder):
    """Return the program in PATH, or install conda-forge's into a folder."""
    if program := shutil.which("minio"):
        return program
    if not shutil.which("micromamba"):
        pytest.fail("install minio, or micromamba, which fetches it from conda-forge")
    create = ["micromamba", "create", "--yes", "--quiet", "--prefix", folder, "--override-channels"]
    subprocess.run([*create, "--channel", "conda-forge", "minio-server"], check=True)
    return folder / "bin" / "minio"


def is_ready(address):
    with suppress(OSError), closing(HTTPConnection(address, timeout=10)) as connection:
        connection.request("GET", "/minio/health/cluster")
        return connection.getresponse().status == 200
    return False


@pytest.fixture
def s3(tmp_path, monkeypatch):
    """A client of a new server, which the environment names."""
    program = find_minio(tmp_path / "minio")
    with reserve_port() as port:
        address = f"127.0.0.1:{port.getsockname()[1]}"
    endpoint = f"http://{address}"
    variables = {**KEYS, "AWS_SECRET_ACCESS_KEY": PASSWORD, "AWS_ENDPOINT_URL": endpoint}
    for name, value in variables.items():
        monkeypatch.setenv(name, value)

    settings = {
        "HOME": str(tmp_path),
        "MINIO_ROOT_USER": KEYS["AWS_ACCESS_KEY_ID"],
        "MINIO_ROOT_PASSWORD": PASSWORD,
        "MINIO_UPDATE": "off",
        "MINIO_BROWSER": "off",
    }
    command = [program, "server", "--quiet", "--address", address, tmp_path / "objects"]
    with subprocess.Popen(command, env=settings) as server:
        try:
            wait_until(lambda: is_ready(address), 60)
            session = need("boto3", "boto3").Session(region_name=KEYS["AWS_REGION"])
            with closing(session.client("s3", endpoint_url=endpoint)) as client:
                yield client
        finally:
            server.kill()


def test_archive_works_with_object_lock_and_the_documented_lifecycle_rule(
    s3, log, make_writer, monkeypatch
):
    s3.create_bucket(Bucket="backups", ObjectLockEnabledForBucket=True)
    s3.put_object_lock_configuration(Bucket="backups", ObjectLockConfiguration=LOCK)
    command = shown("continuous-backup", "put-bucket-lifecycle-configuration")
    rules = json.loads(shlex.split(command)[-1])
    s3.put_bucket_lifecycle_configuration(Bucket="backups", LifecycleConfiguration=rules)
    assert s3.get_bucket_lifecycle_configuration(Bucket="backups")["Rules"] == rules["Rules"]

    monkeypatch.setattr(merger, "KEPT_SEGMENTS", 2)
    monkeypatch.setattr(merger, "MAX_SEGMENTS", 8)
    writer = make_writer()
    writer._archive = archive = Archive("s3://backups/books")
    write(log, writer, 5)
    early = log.stamp
    write(log, writer, 20)
    store_base(log, writer)
    cutoff = log.stamp
    write(log, writer, 25)
    merge(archive)
    assert len(s3.list_object_versions(Bucket="backups")["DeleteMarkers"]) > 100
    assert restored(archive, early) == log.states[early]
    assert archive.check()

    remove_older(archive, cutoff / 1e6)
    write(log, writer)
    assert restored(archive, NEWEST) == log.files
    assert restored(archive, cutoff) == log.states[cutoff]
    assert archive.check()
    with pytest.raises(ArchiveError, match="does not reach back"):
        restored(archive, early)


def test_damaged_base_backup_is_replaced_before_older_data_expires(s3, log, make_writer):
    s3.create_bucket(Bucket="backups")
    writer = make_writer()
    writer._archive = archive = Archive("s3://backups/books")
    for _ in range(2):
        write(log, writer)
        store_base(log, writer)
    write(log, writer)
    check_expiry_after_damage(archive, log, writer, "data")
