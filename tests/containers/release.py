"""A release of the chart in a namespace of its own, operated with the commands of the manual."""

import json
import re
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from itertools import pairwise
from pathlib import Path
from typing import Any, Final

import yaml

from tests.rigs.containers.docker import IMAGE
from tests.rigs.containers.kubernetes import IPV4, NODES, Family, kubernetes
from tests.rigs.containers.sandbox import Sandbox
from tests.rigs.debian import ROOT
from tests.rigs.processes.programs import wait_until

PAGE: Final = ROOT / "docs" / "how-to" / "containers.md"
IMAGES: Final = "registry.example/unisono:1", "registry.example/unisono:2"
"""The names that the manual uses."""
MEMBERS: Final = "app.kubernetes.io/component=member"
SECONDS_MAX: Final = 300


def procedure(heading: str, block: int = 0) -> list[str]:
    """Return the commands of a block in a section of the manual."""
    section = re.split(rf"(?m)^#+ {heading}\n", PAGE.read_text())[1].partition("\n#")[0]
    return re.findall(r"(?s)```sh\n(.*?)```", section)[block].splitlines()


def name_images(box: Sandbox, node: str) -> None:
    ctr = "ctr", "--address", f"/run/{node}.sock", "--namespace", "k8s.io"
    box.run(*ctr, "images", "tag", f"docker.io/library/{IMAGE}", *IMAGES)


@contextmanager
def cluster_for_manual(families: Sequence[Family] = (IPV4,)) -> Iterator[Sandbox]:
    """Provide a cluster that has the chart and the images where the manual expects them."""
    with kubernetes(families) as box:
        (box.directory / "packaging").symlink_to(ROOT / "packaging")
        for node in NODES:
            name_images(box, node)
        yield box


@dataclass
class Impact:
    """What the application has noticed of a procedure."""

    pause_seconds: float = 0
    locks_lost: int = 0
    writes: int = 0


class Release:
    """The release `shop`, and an application that uses it."""

    def __init__(self, box: Sandbox) -> None:
        self.box = box

    def run(self, *commands: str) -> str:
        """Run shell commands that must succeed, and return their output."""
        print(*commands, sep="\n", flush=True)
        return self.box.run("bash", "-eo", "pipefail", "-c", "\n".join(commands)).stdout.decode()

    def fail(self, command: str) -> str:
        """Run a shell command that must fail, and return its messages."""
        result = self.box.run("bash", "-c", command, check=False)
        assert result.returncode, f"{command} has succeeded"
        return (result.stdout + result.stderr).decode()

    def retry(self, command: str) -> str:
        """Repeat a shell command until it succeeds, and return its output."""
        return self.box.wait_for("bash", "-c", command, seconds=SECONDS_MAX).decode()

    def status(self) -> dict[str, Any]:
        return json.loads(self.retry("kubectl exec service/shop -- unisono admin status --json"))

    def wait_for_voters(self, count: int) -> None:
        """Wait until there are that many pods, and all are current, ready and voters."""
        self.run(f"kubectl rollout status statefulset/shop --timeout={SECONDS_MAX}s")
        # The StatefulSet's status may not yet show a pod that has just been deleted.
        self.retry(f"kubectl wait --for=condition=Ready pod/shop-{{0..{count - 1}}}")
        expected = [(f"shop-{each}.shop:7000", "voter", "present") for each in range(count)]

        def members() -> list[tuple[str, str, str]]:
            return [(x["name"], x["role"], x["state"]) for x in self.status()["members"]]

        wait_until(lambda: members() == expected, SECONDS_MAX, pause=1, describe=members)

    def delete(self, objects: str) -> None:
        """Delete objects and wait until they are gone, without kubectl's wait, which has hung."""
        old = self.run(f"kubectl get {objects} -o custom-columns=:metadata.uid").split()
        self.run(f"kubectl delete --wait=false {objects}")
        listing = "kubectl", "get", "pods,pvc", "-o", "custom-columns=:metadata.uid"

        def remaining() -> set[str]:
            return {*old}.intersection(self.box.run(*listing).stdout.decode().split())

        wait_until(lambda: not remaining(), SECONDS_MAX, pause=0.5, describe=remaining)

    def lose_volumes(self, *ordinals: int) -> None:
        self.delete(" ".join(f"pvc/data-shop-{each} pod/shop-{each}" for each in ordinals))

    def nodes(self) -> dict[str, str]:
        """Return the node of each member that has one."""
        pods = json.loads(self.run(f"kubectl get pods -l {MEMBERS} -o json"))["items"]
        return {
            x["metadata"]["name"]: x["spec"]["nodeName"] for x in pods if "nodeName" in x["spec"]
        }

    def start_application(self, node: str = "") -> None:
        """Start `writer.py` with the settings in the chart's notes, on `node` if one is given."""
        notes = self.run("helm get notes shop")
        spec = yaml.safe_load(re.findall(r"(?s)\n\n(  containers:.*?)\n\n", notes)[0])
        spec["terminationGracePeriodSeconds"] = 1
        spec["securityContext"] |= {
            "runAsNonRoot": True,
            "seccompProfile": {"type": "RuntimeDefault"},
        }
        spec["containers"][0] |= {
            "name": "writer",
            "image": IMAGES[0],
            "command": ["python3", "-c", Path(__file__).with_name("writer.py").read_text()],
            "resources": {"requests": {"cpu": "100m"}},
            "securityContext": {
                "allowPrivilegeEscalation": False,
                "capabilities": {"drop": ["ALL"]},
            },
        }
        spec |= {"restartPolicy": "Never", "nodeName": node}
        pod = {"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "writer"}, "spec": spec}
        self.box.run("kubectl", "create", "-f", "-", stdin=json.dumps(pod).encode())
        self.retry("kubectl logs writer | grep ^locked")
        self.wait_for_writes()

    def _events(self, kind: str) -> list[list[str]]:
        lines = self.box.run("kubectl", "logs", "writer").stdout.decode().splitlines()
        return [line.split()[1:] for line in lines if line.startswith(f"{kind} ")]

    def confirmed(self) -> set[str]:
        """Return the keys whose writes have been confirmed to the application."""
        return {key for _, key in self._events("confirmed")}

    def wait_for_writes(self) -> None:
        count = len(self.confirmed()) + 10
        wait_until(lambda: len(self.confirmed()) > count, SECONDS_MAX, pause=1)

    def wait_for_lock(self) -> None:
        wait_until(
            lambda: len(self._events("locked")) > len(self._events("lost")), SECONDS_MAX, pause=1
        )

    def stored(self, backup: str = "") -> set[str]:
        """Return the application's keys in the cluster, or in a backup."""
        place = "" if backup else "kubectl exec service/shop --"
        return set(json.loads(self.run(f"{place} unisono admin show {backup} writes")))

    @contextmanager
    def observe(self) -> Iterator[Impact]:
        """Measure a block, and check that writes continue after it and that none is missing."""
        impact = Impact()
        first, lost = len(self._events("confirmed")) - 1, len(self._events("lost"))
        yield impact
        self.wait_for_writes()
        times = [float(time) for time, _ in self._events("confirmed")[first:]]
        impact.pause_seconds = round(max(b - a for a, b in pairwise(times)), 2)
        impact.locks_lost, impact.writes = len(self._events("lost")) - lost, len(times)
        print(impact)
        assert not self.confirmed() - self.stored()
        self.wait_for_lock()


@contextmanager
def namespace(box: Sandbox, name: str) -> Iterator[Release]:
    """Work in a new namespace that enforces Pod Security `restricted`, and then delete it."""
    release = Release(box)
    release.run(
        f"kubectl create namespace {name}",
        f"kubectl label namespace {name} pod-security.kubernetes.io/enforce=restricted",
        f"kubectl config set-context --current --namespace={name}",
    )
    try:
        yield release
    finally:
        describe = """
            kubectl get pods,pvc -o wide; kubectl get events
            kubectl get pods -o name | xargs -I% kubectl logs --prefix % | grep -v "] confirmed"
        """
        log = box.run("bash", "-c", describe, check=False).stdout
        (box.logs / f"namespace-{name}.log").write_bytes(log)
        release.run(
            "kubectl taint nodes --all node.kubernetes.io/out-of-service- || true",
            "kubectl uncordon --selector=kubernetes.io/hostname",
            f"kubectl delete namespace {name} --wait=false",
        )
