"""This tree restores the backups of the previous release, and the other way round."""

import json
from collections.abc import Callable, Iterator
from contextlib import contextmanager

import pytest

from tests.upgrade.deployment import Deployment
from tests.upgrade.hosts import Hosts
from tests.upgrade.load import DATA_DIR
from tests.upgrade.members import StandaloneMembers
from tests.upgrade.releases import Release

pytestmark = [pytest.mark.slow, pytest.mark.interop, pytest.mark.timeout(600)]

BACKUP = "/run/backup"
RESTORED = "/run/restored"
SOCKET = "/run/member.sock"
URL = ("--url", f"unix:{SOCKET}", "--timeout", "120")
KEYS = {"colour": "green", "limits/web": {"rate": [1, 2.5]}}


@contextmanager
def sole_member(hosts: Hosts, release: Release, directory: str) -> Iterator[None]:
    argv = ("member", "--name", "drill", "--data-dir", directory, "--serve", f"unix:{SOCKET}")
    hosts.start("member", 1, release.command("unisono"), *argv)
    hosts.wait("the member's socket", hosts.path(1, SOCKET).exists)
    yield
    hosts.stop("member")


@pytest.mark.parametrize(("writer", "reader"), [("pinned", "head"), ("head", "pinned")])
def test_backup_is_restored_by_the_other_release(
    deploy: Callable[..., Deployment], release: Callable[[str], Release], writer: str, reader: str
) -> None:
    """The previous release creates the store, so that it has the level of an upgraded one."""
    creator, source, target = map(release, ("pinned", writer, reader))
    hosts = deploy(StandaloneMembers, source, target).hosts

    def write(client: Release, key: str) -> None:
        arguments = ("--type", "json", *URL, "config", key, json.dumps(KEYS[key]))
        assert hosts.query(1, client, "data", "set", *arguments)["revision"]

    with sole_member(hosts, creator, DATA_DIR):
        write(creator, "colour")
        level = hosts.query(1, creator, "admin", "status", DATA_DIR)["level"]
    with sole_member(hosts, source, DATA_DIR):
        write(source, "limits/web")
        hosts.query(1, source, "admin", "backup", DATA_DIR, BACKUP)
    hosts.query(1, target, "admin", "restore", "--new-key", "--yes", BACKUP, RESTORED)
    with sole_member(hosts, target, RESTORED):
        entries = hosts.query(1, target, "data", "get", *URL, "config")["entries"]
        assert hosts.query(1, target, "admin", "status", RESTORED)["level"] == level
    assert {each["key"]: each["value"] for each in entries} == KEYS
