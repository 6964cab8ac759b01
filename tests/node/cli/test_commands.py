"""`python -m dqlite_node run`: a member under a service manager."""

from __future__ import annotations

import inspect
import os
import signal
from dataclasses import fields

import pytest

from dqlite_dbapi import Client
from dqlite_node import App, Node, TLSFiles
from dqlite_node.cli.commands import run
from dqlite_node.settings import NodeOptions
from tests.support.manager import RUN

pytestmark = pytest.mark.slow


def leader(addresses):
    with Client(addresses, timeout=60) as client:
        return client.leader()


@pytest.mark.release
def test_three_services_make_a_cluster_and_hand_over(managers, addresses):
    services = managers(3)
    for service, address in zip(services, addresses, strict=True):
        service.start(address, "--cluster", ",".join(addresses), "--adjust-interval", "1")
    for service in services:
        assert service.hear() == "READY=1"
        service.wait_for("STATUS=member")
    led = addresses.index(leader(addresses))
    assert services[led].stop() == 0
    services[led].wait_for("STOPPING=1")
    assert leader(addresses) != addresses[led]
    services[led].start(addresses[led])
    assert services[led].hear() == "READY=1"
    assert services[led - 1].stop(signal.SIGINT) == 0, services[led - 1].log()


def test_first_service_reports_ready_while_it_waits_for_the_others(managers, addresses):
    """`systemctl start` must return on the first machine before the others are set up."""
    (service,) = managers(1)
    service.start(addresses[0], "--cluster", ",".join(addresses))
    assert service.hear() == "READY=1"
    assert addresses[2] in service.hear()
    assert service.stop() == 0


def test_run_command_has_a_flag_for_each_app_and_node_option():
    """But for those that matter only to the program that hosts the member."""
    names = [*inspect.signature(App).parameters, *inspect.signature(Node).parameters]
    wanted = {*names, *NodeOptions.__annotations__} - {"options", "node_options", "tls"}
    wanted -= {"sql_timeout", "client_options", "dialer", "roles"}
    wanted.remove("secret")  # others can read a command line
    files = {f"tls_{field.name}" for field in fields(TLSFiles)} - {"tls_key_password"}
    assert wanted | files <= {option.name for option in run.params}


def test_service_stops_cleanly_while_joining(managers, addresses, eventually):
    (service,) = managers(1)
    service.start(addresses[0], "--cluster", addresses[1], "--cluster", addresses[0])
    eventually((service.data_dir / "cluster.yaml").exists, 60)
    assert service.stop() == 0


@pytest.mark.parametrize(
    ("arguments", "status"),
    [
        (["--voters", "2"], 1),
        (["--bind", "nowhere.invalid:1", "--insecure"], 1),
        (["--tls-ca", "ca"], 2),
        (["--tls-key", "key"], 2),
    ],
)
def test_invalid_arguments_end_the_service_with_an_error(managers, addresses, arguments, status):
    (service,) = managers(1)
    service.start(addresses[0], *arguments)
    assert service.process.wait(60) == status
    assert service.log()


def test_a_service_logs_to_standard_error_and_outlives_sighup(managers, addresses):
    """It reads the certificate again then. systemd would take its end for an orderly one."""
    (service,) = managers(1)
    service.start(addresses[0], "--bind", addresses[0], "--log-level", "info")
    service.hear()
    service.process.send_signal(signal.SIGHUP)
    with Client(addresses[0]) as client:
        assert client.health(10).is_healthy
    assert service.stop() == 0
    assert addresses[0] in service.log()
    assert service.process.stdout.read() == b""


@pytest.mark.parametrize("is_journal", [True, False])
def test_log_lines_have_priority_prefixes_only_under_journald(
    managers, addresses, monkeypatch, is_journal
):
    (service,) = managers(1)
    stream = os.stat(service.log_path if is_journal else os.devnull)
    monkeypatch.setenv("JOURNAL_STREAM", f"{stream.st_dev}:{stream.st_ino}")
    service.start(addresses[0], "--log-level", "info")
    service.hear()
    assert service.stop() == 0
    service.start(addresses[0], "--voters", "2")
    assert service.process.wait(60) == 1

    first_words = {line.partition(" ")[0] for line in service.log().splitlines()}
    assert first_words >= ({"<6>INFO", "<3>Error:"} if is_journal else {"INFO", "Error:"})


def test_a_member_ends_with_its_terminal(managers, addresses):
    """Else nobody would see that it still has its address."""
    (service,) = managers(1)
    window, terminal = os.openpty()
    command = [*RUN, "--data-dir", str(service.data_dir), "--address", addresses[0]]
    service.run(["sh", "-c", f'exec "$@" 2>{os.ttyname(terminal)}', "sh", *command])
    service.hear()
    assert service.stop(signal.SIGHUP) == 0
    os.close(terminal)
    os.close(window)


def test_a_member_that_crashes_is_started_again(managers, addresses, eventually):
    (service,) = managers(1)
    service.start(addresses[0])
    service.hear()
    os.kill(child(service.process.pid), signal.SIGKILL)
    assert leader(addresses[:1]) == addresses[0]
    assert service.stop() == 0


def child(pid):
    """Return the only child of a process."""
    with open(f"/proc/{pid}/task/{pid}/children") as children:
        return int(children.read().split()[0])
