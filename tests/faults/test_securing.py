"""A cluster is secured, gets a new password and a new secret, and loses its leader: no error."""

from __future__ import annotations

import time
from contextlib import ExitStack

import pytest

from dqlite_dbapi import AuthenticationError, Client, connect
from tests.faults.matrix.workloads import Target
from tests.faults.matrix.workloads.writers import Writers
from tests.support.hosts import Hosts
from tests.support.logins import NEW, OLD, replace_secrets
from tests.support.waiting import wait_until

NOTICED = 2.0  #: seconds that the manual says to wait between two steps


class Operator:
    """Does what docs/topics/passwords.md says, on one machine after the other."""

    def __init__(self, hosts, folder):
        self.hosts, self.moments = hosts, []
        self.files = [folder / f"secret{number}" for number in range(3)]

    def restart_with_secret(self, writers):
        for number, file in enumerate(self.files):
            self.moments.append(time.monotonic())
            self.hosts.apps[number].close()
            (app,) = self.hosts.start([number], secret_file=replace_secrets(file, "open", OLD))
            app.node.wait_caught_up()
            writers.wait_for_more(20)

    def step(self, writers, *lines):
        self.moments.append(time.monotonic())
        for file in self.files:
            replace_secrets(file, *lines)
            writers.wait_for_more(20)
        time.sleep(NOTICED)

    def client(self):
        return Client(self.hosts.addresses, timeout=30, secret_file=self.files[0])

    def is_half_secured(self):
        with self.client() as client:
            return any("half secured" in each for each in client.health(10).warnings)


@pytest.mark.slow
@pytest.mark.timeout(600)
def test_securing_a_live_cluster_and_rotating_its_secrets_loses_no_write(tmp_path):
    password_file = tmp_path / "password"
    with ExitStack() as stack:
        hosts = Hosts(3, tmp_path, stack, adjust_interval=2.0, restart=0)
        hosts.start()
        operator = Operator(hosts, tmp_path)
        with Writers(Target(hosts.addresses, "before"), clients=2) as anonymous:
            operator.restart_with_secret(anonymous)
            operator.step(anonymous, OLD, "open")
            wait_until(operator.is_half_secured, 30)
            with operator.client() as client:
                first = client.add_user("shop", databases=["shop", "shop_aio"])
        anonymous.verify("open", operator.moments)
        operator.moments.clear()

        login = {"user": "shop", "password_file": replace_secrets(password_file, first)}
        with (
            Writers(Target(hosts.addresses, "shop", login), clients=2) as writers,
            Writers(Target(hosts.addresses, "shop_aio", login), "aio", clients=2) as tasks,
        ):
            operator.step(writers, OLD)
            wait_until(lambda: not operator.is_half_secured(), 30)
            with operator.client() as client:
                replace_secrets(password_file, client.rotate_password("shop"))
                client.finish_rotation("shop")
            for lines in ((OLD, NEW), (NEW, OLD), (NEW,)):
                operator.step(writers, *lines)
            operator.moments.append(time.monotonic())
            hosts.apps[hosts.leader()].node.kill()
            for each in (writers, tasks):
                each.wait_for_more(50)
        for each in (writers, tasks):
            each.verify("secured", operator.moments)
        for ended in ({}, {"secret": OLD}, {"user": "shop", "password": first}):
            with pytest.raises(AuthenticationError):
                connect(hosts.addresses, "shop", **ended)
