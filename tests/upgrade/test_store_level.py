"""The calls of format level 5, beside members and clients of 0.5.0 and after the raise."""

import subprocess
from collections.abc import Callable

import pytest
from msgspec import msgpack

from tests.store.formats.recorder import generate_log
from tests.store.state import test_fuzzing
from tests.upgrade.deployment import Deployment
from tests.upgrade.hosts import CLIENT_HOST, NODES, Hosts
from tests.upgrade.load import CREDENTIALS, DATA_DIR
from tests.upgrade.members import PEERS, SERVED, StandaloneMembers
from tests.upgrade.releases import Release
from unisono._base.levels import Levels

pytestmark = [pytest.mark.slow, pytest.mark.interop, pytest.mark.timeout(600)]

PROGRAM = """
import sys
from unisono import UnisonoError, blocking

url, credentials, *calls = sys.argv[1:]
try:
    with blocking.connect(url, credentials=credentials, timeout=120) as cluster:
        jobs, items = cluster.open("jobs", blocking.Queue), cluster.open("items", blocking.Dict)
        for call in calls:
            try:
                print(eval(call))
            except UnisonoError as error:
                print(repr(error))
except UnisonoError as error:
    print(repr(error))
"""
REPLAY = """
import hashlib, sys
from msgspec import msgpack
from unisono.replication.protocol.log import LogEntry, decode_view_record
from unisono.store.state.catalog import Catalog

catalog = Catalog()
for entry in msgpack.decode(sys.stdin.buffer.read(), type=list[LogEntry]):
    if entry.client:
        catalog.apply(entry)
    else:
        catalog.start_view(entry.index, decode_view_record(entry.data))
    print(hashlib.sha256(b"".join(catalog.snapshot())).hexdigest())
"""
PUT = "jobs.put('job', key=7).is_new"
WATCH = "[event.value for event in items.watch(key=7, after=0).poll()]"


def call(hosts: Hosts, release: Release, n: int, *calls: str) -> list[str]:
    """Evaluate expressions in a client of member `n`, and return their results or errors."""
    arguments = "-c", PROGRAM, f"tls://{SERVED[n - 1]}", CREDENTIALS, *calls
    done = hosts.lab.run(CLIENT_HOST, release.command("python"), *arguments)
    assert done.returncode == 0, done
    return done.stdout.splitlines()


def start(members: StandaloneMembers, *releases: Release) -> None:
    """Run one release on each node, and restart the nodes that have another one."""
    for n, release in zip(NODES, releases, strict=True):
        if members.installed.get(n) is not release:
            if n in members.installed:
                members.stop(n)
            members.installed[n] = release
            members.start(n, release)
    for n in NODES:  # a client waits until its member has started
        assert call(members.hosts, releases[n - 1], n, "items.get(0)") == ["None"]
    members.check_cluster()


def test_calls_with_a_key_wait_for_the_raise(
    deploy: Callable[..., Deployment], release: Callable[[str], Release]
) -> None:
    """The cluster is formed by members of both releases, and has a primary of each in turn."""
    old, new = release("0.5.0"), release("head")
    members = deploy(StandaloneMembers, old, new)
    assert isinstance(members, StandaloneMembers)
    hosts = members.hosts
    members.issue_credentials()

    def admin(*arguments: str) -> dict[str, object]:
        return dict(hosts.query(1, new, "admin", *arguments))

    def check_level_4(*nodes: int) -> None:
        assert admin("status", DATA_DIR)["level"] == 4
        for n in nodes:
            for refusal in call(hosts, new, n, PUT, WATCH):
                assert refusal.startswith("UsageError") and "raise-level" in refusal, refusal
            assert call(hosts, old, n, "jobs.discard(jobs.put('job'))") == ["True"]

    start(members, new, new, old)
    assert call(hosts, old, 1, "items.update({7: 'seven', 8: 'eight'})") == ["None"]
    for primary in (3, 1):
        name = PEERS[primary - 1]
        admin("move-primary", DATA_DIR, name)
        hosts.wait("the primary", lambda name=name: admin("status", DATA_DIR)["primary"] == name)
        check_level_4(1, 3)
    assert "so upgrade it" in str(admin("raise-level", "--yes", DATA_DIR))

    start(members, old, old, old)  # the logs contain the refused commands
    check_level_4(1)
    start(members, new, new, new)
    check_level_4(1)

    members.finish_upgrade()
    assert call(hosts, new, 1, PUT, PUT, WATCH) == ["True", "False", "['seven']"]
    for n in NODES:
        members.stop(n)
    members.installed.clear()
    start(members, new, new, new)
    assert call(hosts, new, 3, PUT, "jobs.count()") == ["False", "1"]
    (refusal,) = call(hosts, old, 1, "jobs.count()")
    assert "version mismatch" in refusal and "level 6" in refusal, refusal


def test_both_releases_have_the_same_snapshots_at_level_4(
    release: Callable[[str], Release], monkeypatch: pytest.MonkeyPatch
) -> None:
    """The log includes the new commands, whose refusals are stored in the sessions."""
    monkeypatch.setattr(test_fuzzing, "LEVELS", Levels(4, 4))
    entries = generate_log()
    log = msgpack.encode(entries)
    assert b"put_with_key" in log and b"follow_up_with_key" in log
    old, new = (
        subprocess.check_output([release(name).command("python"), "-c", REPLAY], input=log).split()
        for name in ("0.5.0", "head")
    )
    assert len(old) == len(entries)
    assert old == new


def test_new_cluster_starts_at_level_5(
    deploy: Callable[..., Deployment], release: Callable[[str], Release]
) -> None:
    new = release("head")
    members = deploy(StandaloneMembers, new, new)
    assert isinstance(members, StandaloneMembers)
    members.issue_credentials()
    start(members, new, new, new)
    assert members.hosts.query(1, new, "admin", "status", DATA_DIR)["level"] == 5
    assert call(members.hosts, new, 2, PUT, PUT) == ["True", "False"]
