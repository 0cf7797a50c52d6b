"""The manual's container for `unisono worker`, as printed, on real Docker."""

import re
from collections.abc import Iterator

import pytest

from tests.rigs.containers.docker import BASE, docker
from tests.rigs.containers.marks import MARKS
from tests.rigs.containers.sandbox import Sandbox
from tests.rigs.debian import ROOT
from tests.rigs.processes.programs import wait_until

pytestmark = MARKS

PAGE = ROOT / "docs" / "how-to" / "run-workers.md"
SECONDS_MAX = 300
SET_UP = """
unisono auth keygen -k /key/shop.key --cluster shop
unisono auth credentials worker --key-file /key/shop.key -o /credentials/worker.pem
"""
MEMBER = "unisono member --name shop --key-file /key/shop.key --serve 0.0.0.0:7001"
CLIENT = (
    "--network=shop",
    "--volume=credentials:/credentials:ro",
    "--env=UNISONO_URL=unisono://member:7001",
    "--env=UNISONO_CREDENTIALS=/credentials/worker.pem",
)
SCRIPTS = """

import subprocess


@blocking.handler(cluster, "scripts", blocking.Queue[str])
def run(job):
    print("status", subprocess.call(job.value, shell=True))
"""
"""A handler to add to those of the manual, whose jobs end when the test says so."""


class Shop:
    """A member, and the container of a worker."""

    def __init__(self, host: Sandbox) -> None:
        self.host = host

    def docker(self, *arguments: object) -> str:
        result = self.host.run("docker", *arguments)
        return (result.stdout + result.stderr).decode()

    def start_worker(self, more_handlers: str = "") -> None:
        context = self.host.directory / "application"
        context.mkdir(exist_ok=True)
        (context / "Dockerfile").write_text(read_example("dockerfile"))
        (context / "jobs.py").write_text(read_example("python") + more_handlers)
        self.docker("build", "--tag=shop-worker", context)
        self.docker("run", "--detach", "--name=worker", "--stop-timeout=30", *CLIENT, "shop-worker")

    def ask(self, queue: str, call: str) -> str:
        """Return the result of a call on a queue, from a container of its own."""
        code = f"from unisono.blocking import *; print(connect().open({queue!r}, Queue).{call})"
        return self.docker("run", "--rm", *CLIENT, "unisono", "python3", "-c", code).strip()

    def wait_for_log(self, text: str) -> None:
        def read_log() -> str:
            return self.docker("logs", "worker")

        wait_until(lambda: text in read_log(), SECONDS_MAX, pause=0.5, describe=read_log)

    def run_in_worker(self, script: str) -> str:
        return self.docker("exec", "worker", "sh", "-c", script)


def read_example(language: str) -> str:
    (example,) = re.findall(rf"```{language}\n(.*?)```", PAGE.read_text(), re.DOTALL)
    return str(example)


@pytest.fixture(scope="module")
def member() -> Iterator[Shop]:
    with docker("worker") as host:
        shop = Shop(host)
        volumes = "--volume=key:/key", "--volume=credentials:/credentials"
        shop.docker("build", f"--build-arg=BASE={BASE}", "--tag=unisono", ROOT)
        shop.docker("network", "create", "shop")
        shop.docker("run", "--rm", *volumes, "unisono", "sh", "-ec", SET_UP)
        options = "--detach", "--name=member", "--network=shop", *volumes
        shop.docker("run", *options, "unisono", *MEMBER.split())
        host.wait_for("docker", "exec", "member", "unisono", "admin", "ready", seconds=SECONDS_MAX)
        yield shop


@pytest.fixture
def shop(member: Shop, request: pytest.FixtureRequest) -> Iterator[Shop]:
    yield member
    (member.host.logs / f"{request.node.name}.log").write_text(member.docker("logs", "worker"))
    member.docker("rm", "--force", "worker")


def test_example_runs_both_queues_and_stops_when_it_is_idle(shop: Shop) -> None:
    shop.start_worker()
    shop.ask("thumbnails", "put('cat.png')")
    shop.ask("webhooks", "put('the shop')")
    shop.wait_for_log("resizing cat.png")
    shop.wait_for_log("calling the shop")
    assert "unisono\0worker\0jobs\0" in shop.run_in_worker("cat /proc/1/cmdline")
    shop.docker("stop", "worker")
    assert shop.docker("wait", "worker") == "0\n", "Docker has had to kill it"
    assert shop.ask("thumbnails", "count()") == shop.ask("webhooks", "count()") == "0"


def test_first_process_reaps_orphans_and_lets_a_job_finish(shop: Shop) -> None:
    shop.start_worker(SCRIPTS)
    orphan = "(sleep 0.1 & echo $! >/tmp/orphan)"
    script = f"{orphan}; echo begun; until test -e /tmp/go; do sleep 0.1; done"
    shop.ask("scripts", f"put({script!r})")
    shop.wait_for_log("begun")
    is_reaped = "docker", "exec", "worker", "sh", "-c", "! test -e /proc/$(cat /tmp/orphan)"
    shop.host.wait_for(*is_reaped, seconds=SECONDS_MAX)
    shop.docker("kill", "--signal=TERM", "worker")
    shop.wait_for_log("Stopping after the 1 job")
    shop.docker("exec", "--detach", "worker", "touch", "/tmp/go")
    assert shop.docker("wait", "worker") == "0\n"
    assert "status 0" in shop.docker("logs", "worker")
    assert shop.ask("scripts", "count()") == "0"
