"""Run compose.yaml on real Docker, with the commands that the manual gives."""

import json
import re
from collections.abc import Iterator
from pathlib import Path
from subprocess import PIPE
from typing import Any

import pytest

from tests.rigs.containers.docker import BASE, docker
from tests.rigs.containers.marks import MARKS
from tests.rigs.containers.sandbox import Sandbox
from tests.rigs.debian import ROOT
from tests.rigs.processes.programs import wait_until

pytestmark = MARKS

MEMBERS = ("one", "two", "three")
COMPOSE = ("docker", "compose", "--project-directory", ROOT)
CLIENT = Path(__file__).with_name("compose_client.py")
SECONDS_MAX = 300


class Project:
    """The services of compose.yaml."""

    def __init__(self, host: Sandbox) -> None:
        self.host = host

    def compose(self, *arguments: str, **options: Any) -> bytes:
        return self.host.run(*COMPOSE, *arguments, **options).stdout

    def exec(self, service: str, *command: str, **options: Any) -> bytes:
        return self.compose("exec", "-T", service, *command, **options)

    def up(self, *services: str) -> None:
        self.compose("up", "--wait", *services)

    def wait_for_new_results(self) -> None:
        """Wait until the sender prints another result, and check that it has missed none."""

        def results() -> list[tuple[int, int]]:
            log = self.compose("logs", "sender")
            return [(int(a), int(b)) for a, b in re.findall(rb"(\d+) squared is (\d+)", log)]

        before = len(results())
        wait_until(lambda: len(results()) > before, SECONDS_MAX, pause=1)
        seen = results()
        assert seen == [(number, number * number) for number in range(1, len(seen) + 1)]


@pytest.fixture(scope="module")
def host() -> Iterator[Sandbox]:
    with docker() as box:
        default = re.search(r"(?m)^ARG BASE=(.+)", (ROOT / "Dockerfile").read_text())
        assert default
        box.run("docker", "tag", BASE, default[1])
        yield box


@pytest.fixture
def project(host: Sandbox, request: pytest.FixtureRequest) -> Iterator[Project]:
    """Start the services on new volumes. The first test also has Compose build the image."""
    project = Project(host)
    try:
        project.up()
        project.wait_for_new_results()
        yield project
    finally:
        (host.logs / f"{request.node.name}.log").write_bytes(project.compose("logs", "-t"))
        project.compose("down", "--volumes")


def test_commands_work_beside_a_member(project: Project) -> None:
    project.exec("one", "unisono", "data", "set", "config", "colour", "green")
    assert project.exec("two", "unisono", "data", "get", "config", "colour") == b"green\n"
    project.exec("one", "unisono", "lock", "first", "--", "true")  # waits for the lock delay
    assert b"3 of 3 present" in project.exec("one", "unisono", "status")
    assert b"systemctl" not in project.exec("one", "unisono", "doctor")
    backup = project.exec("one", "unisono", "admin", "backup", "-")
    verify = "unisono", "admin", "verify", "-"
    project.exec("two", *verify, stdin=backup)
    with pytest.raises(AssertionError, match="exited with 1"):
        project.exec("two", *verify, stdin=backup[: len(backup) // 2])


def test_containers_are_confined_and_the_application_has_no_key(project: Project) -> None:
    for service in (*MEMBERS, "worker", "sender"):
        status = project.exec(service, "cat", "/proc/1/status")
        assert re.search(rb"Uid:(\t1000){4}\n", status), service
        assert re.search(rb"CapBnd:\t0+\n", status) and b"NoNewPrivs:\t1" in status, service
        assert re.search(rb"(?m)^\S+ / \S+ ro,", project.exec(service, "cat", "/proc/mounts"))
        keys = project.exec(service, "ls", "-A", "/key")
        assert keys == (b"shop.key\n" if service in MEMBERS else b""), service
    with pytest.raises(AssertionError, match="lacks admin permission"):
        project.exec("worker", "unisono", "admin", "backup", "-")


def test_stopped_and_killed_members_lose_nothing(project: Project) -> None:
    """Each member fails in both ways, so the faults hit the one that the clients use."""
    log = project.host.directory / "client.log"
    command = *COMPOSE, "exec", "-T", "worker", "python3", "-c", CLIENT.read_text()
    with project.host.start(*command, stdin=PIPE, log=log) as client:

        def wait_for_progress() -> None:
            goal = log.read_text().count("\n") + 20
            wait_until(lambda: log.read_text().count("\n") >= goal, process=client, log=log)

        for fault in ("stop", "kill"):
            for member in MEMBERS:
                wait_for_progress()
                project.compose(fault, member)
                wait_for_progress()
                ended = json.loads(project.compose("ps", "--all", "--format=json", member))
                assert ended["ExitCode"] == {"stop": 0, "kill": 137}[fault]
                project.up(member)
        client.communicate(timeout=SECONDS_MAX)
        assert client.returncode == 0, log.read_text()
    project.wait_for_new_results()


def test_data_outlives_the_containers(project: Project) -> None:
    project.exec("worker", "unisono", "data", "set", "config", "colour", "green")
    key = project.exec("one", "cat", "/key/shop.key")
    project.compose("down")
    project.up()
    assert project.exec("one", "cat", "/key/shop.key") == key
    assert project.exec("worker", "unisono", "data", "get", "config", "colour") == b"green\n"
    project.wait_for_new_results()


def test_running_clients_get_new_credentials_without_the_first_member(project: Project) -> None:
    """After the rotation, only the volumes of `two` and `three` have the active key."""

    def renew() -> None:
        read = "worker", "cat", "/credentials/shop.pem"
        before = project.exec(*read)
        project.compose("restart", "--no-deps", "renew")
        wait_until(lambda: project.exec(*read) != before, SECONDS_MAX, pause=1)

    keyring = "unisono", "auth", "keyring"
    project.exec("one", *keyring, "install", "-", stdin=b"0123456789abcdef" * 4)
    project.exec("one", *keyring, "use")
    renew()
    project.host.wait_for(*COMPOSE, "exec", "-T", "one", *keyring, "remove", seconds=SECONDS_MAX)
    project.compose("stop", "one")
    project.compose("run", "--rm", "--no-deps", "one", "find", "/data", "-mindepth", "1", "-delete")
    renew()
    project.exec("worker", "unisono", "data", "set", "config", "colour", "green")
    project.wait_for_new_results()


def test_credentials_follow_a_rotated_key(project: Project) -> None:
    """The volume still holds the first key, with which `setup` must no longer sign."""
    keyring = "unisono", "auth", "keyring"
    project.exec("one", *keyring, "install", "-", stdin=b"0123456789abcdef" * 4)
    project.exec("one", *keyring, "use")
    project.compose("down")
    project.up()
    project.wait_for_new_results()
    project.exec("one", *keyring, "remove")
    project.exec("worker", "unisono", "data", "set", "config", "colour", "green")
