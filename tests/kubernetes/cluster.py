"""An operator who follows the manual on Kubernetes, while an application writes."""

from __future__ import annotations

import json
import re
import shutil
import subprocess
import sys
import time
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from tests.support.reader import Reader, blocks, quoted
from tests.support.waiting import wait_until

HERE = Path(__file__).resolve().parent
ROOT = HERE.parents[1]
GUIDE = ROOT / "docs" / "guide" / "services.md"
TOPIC = ROOT / "docs" / "topics" / "kubernetes.md"
URL = "dqlite://books-0.books:9001/books"
PATIENCE = 300
#: Not `default`, so that the members' addresses have to name it.
NAMESPACE = """
kubectl create namespace shop
kubectl label namespace shop pod-security.kubernetes.io/enforce=restricted
kubectl config set-context --current --namespace=shop
kubectl wait --for=create serviceaccount/default --timeout=5m
"""


def examples(test: str, page: Path = TOPIC) -> list[str]:
    """Return the blocks that a page leaves to this test."""
    return [block.code for block in blocks(page) if (block.test or "").endswith(f"::{test}")]


def address(pod: str) -> str:
    """Return the address of a pod's member."""
    return f"{pod}.books.shop.svc:9001"


class Cluster(Reader):
    """Works in a copy of examples/kubernetes. `report` gets a line for each `step`."""

    def __init__(self, folder: Path, report: list[str]) -> None:
        super().__init__((), folder)
        self._report = report
        self._earlier_log = ""  # of the application's pods that are gone
        #: Confirmed rows that the operator has given up, by restoring a backup.
        self.given_up: set[str] = set()
        shutil.copytree(ROOT / "examples" / "kubernetes", folder, dirs_exist_ok=True)
        self.manifest = folder / "books.yaml"
        # Five pods have to fit on one small node.
        self.edit(r"(?m)^      affinity:\n(       .*\n)+", "")
        self.edit("cpu: 500m", "cpu: 100m")
        self.run(NAMESPACE)

    def run(self, script: str) -> str:
        """Run lines in a shell, where any part of a pipe may fail them."""
        return super().run(f"set -o pipefail\n{script}")

    def edit(self, pattern: str, new: str) -> None:
        """Change one place in books.yaml."""
        text, count = re.subn(pattern, new, self.manifest.read_text())
        assert count == 1, pattern
        self.manifest.write_text(text)

    def push(self, image: str) -> None:
        """Give the node one of Docker's images, as a registry would."""
        self.run(f"docker save {image} | ctr images import -")

    def start_application(self) -> None:
        """Start shop.py with the guide's URL."""
        url = quoted(GUIDE, "dqlite://books@books-0")
        self.run(
            f"kubectl create configmap shop --from-file={HERE}/shop.py --from-literal='url={url}'\n"
            f"kubectl apply -f {HERE}/shop.yaml\n"
            f"kubectl wait --for=condition=Ready pod/shop --timeout={PATIENCE}s"
        )

    def stop_application(self) -> None:
        """Let shop.py finish its request, and keep its log."""
        self.run("kubectl exec shop -- sh -c 'kill 1' || :")  # that shell may end with the pod
        self.run("kubectl wait --for=jsonpath={.status.phase}=Succeeded pod/shop --timeout=5m")
        self._earlier_log += self.run("kubectl logs shop")
        self.run("kubectl delete pod/shop configmap/shop")

    def requests(self, outcome: str) -> list[str]:
        """Return the `confirmed` rows so far, or the `failed` ones with their errors."""
        log = self._earlier_log + self.run(
            "if kubectl get pod shop >/dev/null; then kubectl logs shop; fi"
        )
        return re.findall(rf"(?m)^{outcome} (.*)\n", log)

    def status(self, pod: str = "books-0") -> dict:
        """Return what `cluster status` says in a pod; nothing while that pod is not running."""
        command = f"kubectl exec {pod} -- dqlite-py cluster status {address(pod)} --json"
        return json.loads(self.run(f"{command} || :") or "{}")

    def leader(self) -> str:
        """Return the leader's pod."""
        return self.status()["leader"].partition(".")[0]

    def wait_healthy(self, members: int = 3) -> None:
        """Wait until so many pods are ready, and the cluster has only them, all as voters."""
        wanted = {(address(f"books-{number}"), "voter") for number in range(members)}

        def is_healthy() -> bool:
            status = self.status()
            listed = [(each["address"], each["role"]) for each in status.get("members", ())]
            return status.get("state") == "healthy" and sorted(listed) == sorted(wanted)

        wait_until(is_healthy, PATIENCE, 1, self.status)
        self.run(f"kubectl wait --for=condition=Ready pod -l app=books --timeout={PATIENCE}s")

    def _wait_for_more(self) -> list[str]:
        """Return the confirmed rows, once there are some new ones."""
        goal = len(self.requests("confirmed")) + 10
        wait_until(lambda: len(self.requests("confirmed")) >= goal, PATIENCE, 1, "no more rows")
        return self.requests("confirmed")

    @contextmanager
    def step(self, name: str, *, members: int = 3, may_fail: bool = False) -> Iterator[None]:
        """After the block, the cluster must be healthy, and have each confirmed row once.

        `may_fail`: the manual says that writes pause, so that requests may time out.
        """
        begun = time.monotonic()
        confirmed_before, failed_before = map(len, map(self.requests, ("confirmed", "failed")))
        try:
            yield
            self.wait_healthy(members)
            confirmed = self._wait_for_more()
        except BaseException:
            self._report.append(f"{name}: did not finish")
            self._show_pods()
            raise
        failed = self.requests("failed")[failed_before:]
        select = f"dqlite-py sql {URL} 'SELECT name FROM orders' --format csv"
        stored = Counter(self.run(f"kubectl exec books-0 -- {select}").split()[1:])
        missing = set(confirmed) - self.given_up - stored.keys()
        doubled = [row for row, count in stored.items() if count > 1]
        self._report.append(
            f"{name}: {time.monotonic() - begun:.0f} s, "
            f"{len(confirmed) - confirmed_before} requests confirmed, {len(failed)} failed; "
            f"{len(missing)} rows missing, {len(doubled)} doubled"
        )
        sys.stdout.writelines(f"{each}\n" for each in failed)
        assert not missing
        assert not doubled
        assert may_fail or not failed

    def _show_pods(self) -> None:
        """Print what pytest shows after a failure."""
        for words in (
            "get pods,pvc --output=wide",
            "events --types=Warning",
            "logs shop --tail=20",
            "logs --selector=app=books --prefix --tail=40",
        ):
            subprocess.run(["kubectl", *words.split()], check=False)
