"""A member without a secret serves only its own account and root."""

from __future__ import annotations

import os
import socket
import struct
import subprocess
import sys
import tempfile
from contextlib import closing

import pytest

from dqlite_dbapi.options import split_address
from dqlite_dbapi.wire.constants import Request, Response
from dqlite_dbapi.wire.requests import frame
from dqlite_node import App, Node, NodeStartError, channel
from tests.support.logins import OLD
from tests.support.netns import Network
from tests.support.waiting import wait_until

pytestmark = pytest.mark.root

OWNER = 65533
OTHER = 65532
ADDRESS = "127.0.0.1:9001"
HANDSHAKE = struct.pack("<Q", 1)
REFUSAL = "serves only its own account and root"
#: Maps only the caller's account, to the id under which all others appear.
AS_NOBODY = ("unshare", "--user", "--map-user=65534", "--map-group=65534")
#: Prints the answer to a request at an abstract socket, which it sends as another user.
UNIX_CLIENT = """
import os, socket, sys
os.setuid(int(sys.argv[1]))
with socket.socket(socket.AF_UNIX) as peer:
    peer.connect("\\0" + sys.argv[2])
    try:
        peer.send(bytes.fromhex(sys.argv[3]))
    except BrokenPipeError:
        pass
    try:
        print(peer.recv(4096))
    except ConnectionResetError:
        print(b"")
"""
#: Connects as root first, which imports all that is needed, and then as another user.
CLIENT = """
import os, sys, encodings.idna, dqlite_dbapi
dqlite_dbapi.connect(sys.argv[1], "shop").close()
os.setuid(int(sys.argv[2]))
try:
    print(dqlite_dbapi.connect(sys.argv[1], "shop").execute("SELECT 'served'").fetchone()[0])
except dqlite_dbapi.Error as error:
    print(type(error).__name__, error)
"""
#: A library that hides the family AF_NETLINK, as some sandboxes do.
WITHOUT_NETLINK = """
#define _GNU_SOURCE
#include <errno.h>
#include <sys/socket.h>
#include <sys/syscall.h>
#include <unistd.h>
int socket(int family, int type, int protocol)
{
    return family == AF_NETLINK ? (errno = EAFNOSUPPORT, -1) : syscall(SYS_socket, family, type, protocol);
}
"""  # noqa: E501


@pytest.fixture(autouse=True)
def _own_loopback():
    with Network(0) as network, network.inside():
        yield


def answer_to(uid, address=ADDRESS):
    command = [sys.executable, "-c", CLIENT, address, str(uid)]
    return subprocess.run(command, capture_output=True, text=True, check=True).stdout.strip()


def socket_of(uid):
    """Connect a socket that belongs to `uid`."""
    peer = socket.socket()
    os.fchown(peer.fileno(), uid, -1)
    peer.settimeout(60)
    peer.connect(split_address(ADDRESS))
    return peer


def response_to_leader_request(uid):
    with socket_of(uid) as peer:
        peer.sendall(HANDSHAKE + frame(Request.LEADER, bytes(8)))
        return peer.recv(4096)[4]


@pytest.mark.parametrize(
    ("address", "target"),
    [
        (ADDRESS, ADDRESS),
        ("127.0.0.2:9001", "127.0.0.2:9001"),
        ("localhost:9001", "localhost:9001"),
        ("[::1]:9001", "[::1]:9001"),
        (ADDRESS, "[::ffff:127.0.0.1]:9001"),
    ],
)
def test_another_account_is_refused_with_the_remedy(tmp_path, address, target):
    with Node(address, tmp_path):
        assert answer_to(0, target) == "served"
        refusal = answer_to(OTHER, target)
    assert refusal.startswith("PermissionDenied")
    assert REFUSAL in refusal
    assert "--secret-file" in refusal
    assert "--insecure" in refusal


def test_owner_of_the_directory_is_served():
    with tempfile.TemporaryDirectory() as folder:
        os.chown(folder, OWNER, OWNER)
        with App(folder, ADDRESS):
            assert answer_to(OWNER) == "served"
            assert REFUSAL in answer_to(OTHER)


def test_insecure_member_serves_all_accounts(tmp_path):
    with Node(ADDRESS, tmp_path, insecure=True):
        assert answer_to(OTHER) == "served"


def test_member_with_a_secret_serves_all_accounts_that_know_it(tmp_path, monkeypatch):
    monkeypatch.setenv("DQLITE_SECRET", OLD)
    with Node(ADDRESS, tmp_path):
        assert answer_to(OTHER) == "served"


def test_process_without_an_address_keeps_the_member_insecure(tmp_path):
    with App(tmp_path, ADDRESS, insecure=True), App(tmp_path) as second:
        assert second.address == ADDRESS
        assert answer_to(OTHER) == "served"


def test_member_that_waits_for_its_cluster_refuses_another_account(tmp_path):
    with Node(ADDRESS, tmp_path, cluster=[ADDRESS, "127.0.0.1:9002", "127.0.0.1:9003"]):
        assert response_to_leader_request(0) == Response.SERVER
        assert response_to_leader_request(OTHER) == Response.FAILURE


@pytest.mark.parametrize("resets", [False, True])
def test_requests_of_a_socket_that_was_closed_before_the_accept_are_refused(tmp_path, resets):
    """The kernel reports a closed socket as root's, and does not know one that was reset."""
    with Node(ADDRESS, tmp_path) as node:
        node.pause()
        with socket_of(OTHER) as peer:
            peer.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", resets, 0))
            peer.sendall(HANDSHAKE + frame(Request.WEIGHT, struct.pack("<Q", 7)))
        node.resume()
        assert response_to_leader_request(0) == Response.SERVER  # it is accepted later
        with socket_of(0) as peer:
            peer.sendall(HANDSHAKE + frame(Request.DESCRIBE, bytes(8)))
            assert peer.recv(4096)[-8:] == bytes(8)  # the weight


def test_all_accounts_are_served_with_one_warning_if_the_kernel_cannot_tell(tmp_path, caplog):
    library = tmp_path / "without_netlink.so"
    build = ["cc", "-shared", "-fPIC", "-o", library, "-xc", "-"]
    subprocess.run(build, input=WITHOUT_NETLINK, text=True, check=True)
    warning = "the kernel does not tell which account connects"
    with Node(ADDRESS, tmp_path / "member", launcher=["env", f"LD_PRELOAD={library}"]):
        assert answer_to(OTHER) == answer_to(OTHER) == "served"
        wait_until(lambda: warning in caplog.text)
    assert caplog.text.count(warning) == 1


def test_open_member_does_not_start_under_the_id_of_all_unmapped_accounts(tmp_path):
    with pytest.raises(NodeStartError, match="user 65534 in a user namespace") as caught:
        Node(ADDRESS, tmp_path, launcher=AS_NOBODY).start()
    assert "--secret-file" in caught.value.hint

    with Node(ADDRESS, tmp_path, launcher=AS_NOBODY, insecure=True):
        assert answer_to(OTHER) == "served"


def test_open_member_starts_under_that_id_in_a_network_of_its_own(tmp_path):
    """As in a container without root, which no account from outside can enter."""
    loopback = ("--net", "--keep-caps", "sh", "-c", 'ip link set lo up && exec "$@"', "sh")
    with Node(ADDRESS, tmp_path, launcher=(*AS_NOBODY, *loopback)) as node:
        assert node.pid


def test_private_member_under_that_id_serves_only_its_own_account(tmp_path):
    def answer(uid, name, request=b""):
        command = [sys.executable, "-c", UNIX_CLIENT, str(uid), name[1:], request.hex()]
        return subprocess.run(command, capture_output=True, text=True, check=True).stdout

    with App(tmp_path, launcher=AS_NOBODY) as app, closing(channel.connect(tmp_path)) as control:
        request = HANDSHAKE + frame(Request.LEADER, bytes(8))
        assert app.address in answer(0, app.address, request)
        assert app.address not in answer(OTHER, app.address, request)
        assert "belongs to user 65534" in answer(OTHER, control.getpeername().decode())
