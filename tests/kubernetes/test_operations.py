"""The manual's commands for Kubernetes. Each test leaves three healthy members."""

from __future__ import annotations

import textwrap

import pytest

from tests.kubernetes.cluster import PATIENCE, URL, address, examples
from tests.support.waiting import wait_until

pytestmark = pytest.mark.timeout(1800)  # the first test compiles the image

APPLY = "kubectl apply -f books.yaml\nkubectl rollout status statefulset/books"


def test_first_start(cluster):
    (status,) = examples("test_first_start")
    assert "3 of 3 voters" in cluster.run(status)


def test_archive_job_is_accepted_in_a_restricted_namespace(cluster):
    """There is no bucket to run it on."""
    cluster.run("kubectl apply --dry-run=server --warnings-as-errors -f archive.yaml")


def test_new_image(cluster):
    (roll_out,) = examples("test_new_image")
    cluster.run("printf 'FROM books:1\\nENV EDITION=second' | docker build -t books:2 -")
    cluster.push("books:2")
    with cluster.step("a new image"):
        cluster.run(roll_out)
    for number in range(3):
        assert cluster.run(f"kubectl exec books-{number} -- printenv EDITION") == "second\n"


def test_leader_is_deleted(cluster):
    with cluster.step("the leader deleted"):
        cluster.run(f"kubectl delete pod {cluster.leader()}")


def test_evictions_take_one_member_at_a_time(cluster):
    """A drained node takes no pods, so the first one stays away until `uncordon`."""
    drain = "kubectl drain node --pod-selector=statefulset.kubernetes.io/pod-name={}".format
    with cluster.step("evictions"):
        first = cluster.leader()
        second = min({"books-0", "books-1"} - {first})
        cluster.run(drain(first))
        refusal = cluster.run(f"if {drain(second)} --timeout=3s 2>&1; then exit 1; fi")
        assert "disruption budget" in refusal
        cluster.run("kubectl uncordon node")
        cluster.wait_healthy()
        cluster.run(f"{drain(second)}\nkubectl uncordon node")


def test_all_pods_are_deleted(cluster):
    with cluster.step("all pods deleted", may_fail=True):
        cluster.run("kubectl delete pod --selector=app=books")


def test_lost_volume(cluster):
    (replace,) = examples("test_lost_volume")
    volume = "kubectl get pvc data-books-1 --output=jsonpath={.spec.volumeName}"
    earlier = cluster.run(volume)
    with cluster.step("a lost volume"):
        cluster.run(replace)
    assert cluster.run(volume) != earlier


def test_three_members_to_five_and_back(cluster):
    """The way back is the harder one: the file is applied before the manual's commands."""
    options, go_back = examples("test_three_members_to_five_and_back")
    for_three = cluster.manifest.read_text()
    with cluster.step("3 to 5", members=5):
        cluster.edit("replicas: 3", "replicas: 5")
        cluster.edit(r" +- --cluster=.*\n", textwrap.indent(options, " " * 12))
        cluster.run(APPLY)
    with cluster.step("5 to 3 in one step", may_fail=True):
        cluster.manifest.write_text(for_three)
        cluster.run(APPLY)
        cluster.run(go_back)
    assert "books-3" not in cluster.run("kubectl get pvc")


def test_recovery(cluster):
    """The survivor is the leader, so that it has every confirmed row."""
    look, recover = examples("test_recovery")
    with cluster.step("recovery after two lost volumes", may_fail=True):
        if cluster.leader() != "books-2":
            transfer = f"dqlite-py cluster transfer {URL} {address('books-2')}"
            cluster.run(f"kubectl exec books-0 -- {transfer}")
        cluster.run(
            "kubectl delete pvc data-books-0 data-books-1 --wait=false\n"
            "kubectl delete pod books-0 books-1"
        )
        wait_until(lambda: cluster.status("books-2")["leader"] is None, PATIENCE, 1)
        assert "log term" in cluster.run(look)
        cluster.run(recover)
    assert "books-recover" not in cluster.run("kubectl get pods")


def test_backup_and_restore(cluster):
    back_up, look, restore = examples("test_backup_and_restore")
    with cluster.step("a backup"):
        saved = set(cluster.requests("confirmed"))
        cluster.run(back_up)
    with cluster.step("the backup restored into empty volumes"):
        cluster.stop_application()
        cluster.given_up |= set(cluster.requests("confirmed")) - saved
        assert ".db" in cluster.run(look)
        assert "equal to the source" in cluster.run(restore)
        cluster.start_application()
    cluster.run(back_up.partition("backup.yaml\n")[2].replace("first-backup", "second-backup"))
