"""This tree continues from the files that a release has written, and understands its packets.

`recordings` describes what each archive in `golden` contains. The programs run on a copy.
"""

import asyncio
import re
from collections.abc import Callable, Iterator
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any
from unittest.mock import patch

import pytest

from tests.rigs.processes.members import command
from tests.rigs.processes.programs import wait_until
from tests.support.golden import ADVICE, read_manifests
from tests.upgrade import captures
from tests.upgrade.programs import SECONDS_MAX, Node, query
from tests.upgrade.recordings import (
    GOLDEN,
    JOB_KEYS_LEVEL,
    OPERATIONS,
    TRANSACTIONS_LEVEL,
    VALUES,
    History,
    extract,
    replica_of,
)
from unisono import PermissionDenied, UsageError, ais, blocking
from unisono.ais.wire import stream
from unisono.engine.totem import wire
from unisono.replication.levels import LEVELS
from unisono.replication.storage.maintenance import read_log
from unisono.replication.storage.records import FileId
from unisono.store.server import lease_expiry

PARTS = ("snapshot", "log")
STATUS_OFF, AGENT_OFF = 3, 2


@pytest.fixture
def node() -> Iterator[Node]:
    with TemporaryDirectory() as directory:  # short enough for the path of a socket
        yield Node(Path(directory))


@pytest.fixture
def facts(request: pytest.FixtureRequest, node: Node, monkeypatch: pytest.MonkeyPatch) -> Any:
    """Put a recording on the node, and provide its facts.

    A replica does not trust a copy of its files, so they must seem to have kept their inodes.
    """
    monkeypatch.setattr(FileId, "matches", lambda *_: True)
    return extract(GOLDEN / f"{request.param}.tar.xz", node.directory)


def recorded(*patterns: str) -> pytest.MarkDecorator:
    """Run a test on each release's recordings whose names match."""
    paths = sorted(path for each in patterns for path in GOLDEN.glob(f"*/{each}.tar.xz"))
    names = [f"{path.parent.name}/{path.name.partition('.')[0]}" for path in paths]
    assert names, patterns
    return pytest.mark.parametrize("facts", names, indirect=True)


def is_stopped(request: pytest.FixtureRequest) -> bool:
    """Return True after a clean stop, which moves the whole log into the snapshot."""
    return "-stopped" in request.node.name


@pytest.mark.parametrize("release", read_manifests())
def test_every_directory_is_recorded_after_a_kill_and_after_a_stop(release: str) -> None:
    names = {path.name.partition(".")[0] for path in (GOLDEN / release).iterdir()}
    assert names >= {
        *(name + end for name in ("store", "replica", "ais") for end in ("", "-stopped")),
        *(name + end for name in ("fencing", "fencing-alone", "engine") for end in ("", "-killed")),
    }


def restore(node: Node, directory: Path, *options: str) -> None:
    """Replace a data directory with the recorded backup."""
    directory.rename(node.directory / "lost")
    query("admin", "restore", "--yes", *options, node.directory / "backup", directory)


def assert_snapshot_and_log(directory: Path) -> None:
    """Check that the recording exercises both, with objects in each."""
    contents = read_log(directory).contents
    logged = b"".join(entry.data for entry in contents.entries)
    snapshot = b"".join(contents.chunks)
    assert b"snapshot/queue" in snapshot
    assert b"log/queue" in logged and b"log/queue" not in snapshot


# -- The store -------------------------------------------------------------------------------------


def check_objects(cluster: blocking.Cluster, part: str, level: int) -> None:
    """Check one object of each type, and change it."""
    table = cluster.open(f"{part}/dict", blocking.Dict)
    assert dict(table.items()) == {**VALUES, "expires": 2}
    entry = table.entry("expires")
    assert entry is not None and entry.ttl
    assert (table.set("expires", 3, if_revision=entry.revision) or 0) > entry.revision
    members = cluster.open(f"{part}/set", blocking.Set)
    assert (members.add(("member", 1)), members.add("new"), members.count()) == (False, True, 2)
    assert cluster.open(f"{part}/counter", blocking.Counter).add() == 6
    jobs = cluster.open(f"{part}/queue", blocking.Queue)
    assert [job.value for job in jobs.failed()] == ["dead"]
    ready = ["urgent", "ordinary"]
    if level >= JOB_KEYS_LEVEL:
        assert not jobs.put("duplicate", key=("key", 1)).is_new
        ready.append("keyed")
    else:
        with pytest.raises(UsageError, match="raise-level"):
            jobs.put("keyed", key=("key", 1))
    taken = jobs.take(10)
    assert [job.value for job in taken] == ready
    for job in taken:
        jobs.acknowledge(job)
    assert jobs.count() == 1  # the delayed job
    if level >= TRANSACTIONS_LEVEL:
        assert cluster.open(f"{part}/totals", blocking.Dict).get("cents") == 5
        outbox = cluster.open(f"{part}/outbox", blocking.Queue)
        assert not outbox.put("duplicate", key="receipt").is_new
        assert [job.value for job in outbox.take(10)] == ["second draft"]


def check_credentials(node: Node) -> None:
    with node.connect("reader") as cluster:
        counter = cluster.open("snapshot/counter", blocking.Counter)
        assert counter.get() == 6
        with pytest.raises(PermissionDenied):
            counter.add()
    for part in PARTS:
        with pytest.raises(PermissionDenied, match="revoked"), node.connect(f"revoked-{part}"):
            pass


def check_writes_were_stored(node: Node) -> None:
    query("admin", "verify", node.store)
    with node.member(), node.connect("admin") as cluster:
        assert cluster.open("log/counter", blocking.Counter).add() == 7


@pytest.mark.long
@recorded("store*")
def test_member_continues_from_its_directory(
    node: Node, facts: Any, request: pytest.FixtureRequest
) -> None:
    if not is_stopped(request):
        assert_snapshot_and_log(node.store)
        assert query("blackbox", node.store)["entries"]
    with node.member() as member:
        status = query("admin", "status", node.store)
        assert all(status[key] == facts[key] for key in ("cluster", "member", "level")), status
        with node.connect("admin") as cluster:
            for part in PARTS:
                check_objects(cluster, part, facts["level"])
            entry = cluster.open("leased", blocking.Dict).entry("key")
            assert entry and (entry.lease, entry.revision) == (facts["lease"], facts["revision"])
            lock = cluster.lock("held")
            assert [each[:2] for each in lock.holders()] == [(facts["token"], "holder")]
            assert lock.acquire(wait=False) is None
            cluster.admin.break_lock("held", force=True)
            with lock as acquisition:
                assert acquisition.token > facts["token"]
        check_credentials(node)
        assert member.stop()[0] == 0
    if facts["level"] < LEVELS.high:
        # The recorded client may lack the level, so its session must expire first: skip the wait.
        with patch.object(lease_expiry, "CLOCK_RATE_RATIO_MAX", 0.001), node.member() as member:
            wait_until(lambda: command("admin", "raise-level", "--yes", node.store).returncode == 0)
            assert query("admin", "status", node.store)["level"] == LEVELS.high
            assert member.stop()[0] == 0
    check_writes_were_stored(node)


@pytest.mark.long
@recorded("store", "store-upgraded")
def test_member_continues_from_a_backup(node: Node, facts: Any) -> None:
    restore(node, node.store, "--forget-revocations")
    with node.member() as member:
        assert query("admin", "status", node.store)["level"] == facts["level"]
        with node.connect("admin") as cluster:
            for part in PARTS:
                check_objects(cluster, part, facts["level"])
            cluster.admin.end_lock_delay()
            with cluster.lock("another") as acquisition:
                assert acquisition.token > facts["token"]
        check_credentials(node)
        assert member.stop()[0] == 0
    check_writes_were_stored(node)


def check_replica(node: Node) -> None:
    async def commit(operation: bytes) -> list[bytes]:
        async with replica_of(node, state := History()) as replica:
            await replica.commit(operation)
            return state.operations

    assert asyncio.run(commit(b"new")) == [*OPERATIONS, b"new"]
    assert asyncio.run(commit(b"next")) == [*OPERATIONS, b"new", b"next"]


@pytest.mark.long
@recorded("replica*")
def test_replica_continues_from_its_directory(node: Node, facts: Any) -> None:
    check_replica(node)


@pytest.mark.long
@recorded("replica-stopped")
def test_replica_continues_from_a_backup(node: Node, facts: Any) -> None:
    restore(node, node.directory / "replica")
    check_replica(node)


# -- The daemons -----------------------------------------------------------------------------------


def check_ais_objects(session: ais.blocking.Session, part: str) -> None:
    """Check one object of each kind, and change it. The retained event may have expired."""
    trusted: Any = {"expect": ais.EVERYBODY}
    with session.checkpoint(f"{part}/checkpoint", create=None, **trusted) as checkpoint:
        assert dict(checkpoint.items()) == {b"section": b"data"}
        checkpoint.set("section", b"changed")
    session.send(f"{part}/group", b"new", **trusted)
    with session.queue(f"{part}/queue", create=None, **trusted) as queue:
        received = [queue.get(SECONDS_MAX).data for _ in range(3)]
        assert received == [b"urgent", b"ordinary", b"new"]
    with session.channel(f"{part}/channel", create=False, **trusted) as channel:
        assert channel.publish(b"new", "topic")


@pytest.mark.long
@recorded("ais*")
@pytest.mark.parametrize("source", ["directory", "backup"])
def test_ais_daemon_continues(
    node: Node, facts: Any, source: str, request: pytest.FixtureRequest
) -> None:
    state = node.directory / "ais-state"
    if not is_stopped(request):
        assert_snapshot_and_log(state)
    if source == "backup":
        restore(node, state)
    with node.unisonod():
        with node.aisd(), ais.blocking.connect(node.directory, timeout=SECONDS_MAX) as session:
            status = query("ais", "status", "--instance", node.directory)["ais"]
            assert (status["state_id"] == facts["state_id"]) == (source == "directory")
            for part in PARTS:
                check_ais_objects(session, part)
            if source == "directory":  # after a restore, locks wait for one lease
                with session.lock("lock", expect=ais.EVERYBODY) as lock:
                    assert lock.token > facts["token"]
        with (
            node.aisd(),
            ais.blocking.connect(node.directory, timeout=SECONDS_MAX) as session,
            session.checkpoint("log/checkpoint", create=None, expect=ais.EVERYBODY) as checkpoint,
        ):
            assert checkpoint.get("section") == b"changed"


@pytest.mark.long
@recorded("fencing", "fencing-killed")
def test_fencing_daemon_keeps_an_open_migration(node: Node, facts: Any) -> None:
    """Neither VM exists on the host, so only the recorded table can tell them apart."""
    served = (node.directory / "served-requests").read_bytes()
    with node.unisonod():
        with node.fenced():
            assert node.fence("status", "fenced").returncode == STATUS_OFF
            assert node.fence("status", "migrated", seconds=1).returncode == 1, "false off"
            query("fence", "confirm", "--vm", "migrated", "--yes", "--instance", node.directory)
            assert node.fence("off", "migrated").returncode == 0
        with node.fenced():
            assert node.fence("status", "migrated").returncode == STATUS_OFF
    extended = (node.directory / "served-requests").read_bytes()
    assert extended.startswith(served) and extended != served


@pytest.mark.long
@recorded("fencing-alone*")
def test_fencing_daemon_without_cluster_mode_keeps_its_last_runs(node: Node, facts: Any) -> None:
    table = node.directory / "last-runs.json"  # it has the path of each VM's monitor
    table.write_text(re.sub(r"/tmp/recording-\w+", str(node.directory), table.read_text()))
    with node.fenced(is_cluster=False):
        assert node.ask_agent("status", "fenced").returncode == AGENT_OFF
        assert node.ask_agent("status", "migrated", seconds=1).returncode == 1, "false off"


@pytest.mark.long
@recorded("engine*")
def test_unisonod_continues_its_ring_sequence(node: Node, facts: Any) -> None:
    with node.unisonod():
        status = query("status", "--seconds", "0", "--instance", node.directory)
    assert status["ring"]["seq"] > facts["seq"]


@recorded("engine*")
def test_blackbox_dump_is_read(node: Node, facts: Any) -> None:
    """The wording of an event may change, so its text is not compared."""
    entries, dump = facts["entries"], query("blackbox", node.directory / "dump")
    assert entries and not dump["damage"]
    for before, entry in zip(entries, dump["entries"], strict=True):
        assert all(entry[key] == before[key] for key in ("when_ns", "priority", "line", "tag"))


# -- Captures --------------------------------------------------------------------------------------

RING_ENCODERS: dict[type, Callable[[Any], bytes]] = {
    wire.Token: wire.encode_token,
    wire.CommitToken: wire.encode_commit,
    wire.Join: wire.encode_join,
    wire.HoldCancel: wire.encode_hold_cancel,
    wire.MergeDetect: wire.encode_merge_detect,
    wire.Ack: wire.encode_ack,
    wire.Mcast: lambda each: (
        wire.encode_mcast_header(each) + each.datagram[wire.MCAST_LAYOUT.size :]
    ),
}


def with_unused_fields(message: dict[str, Any]) -> dict[str, Any]:
    """Add the fields of an mcast that the decoder skips. A recording that has them must have 0.

    A token from before level 5 must be read as neither moving nor a recall.
    """
    if "cargo" in message:
        message = {"keeps_moving": False, "recall_hops": 0} | message
        return message | {"cargo": [*map(with_unused_fields, message["cargo"])]}
    return {"node_id": 0, "target": 0} | message if "this_seqno" in message else message


@recorded("capture-ring")
def test_ring_packets_are_decoded_and_encoded_as_before(node: Node, facts: Any) -> None:
    assert {"Token", "Token-cargo", "Token-wide-cargo"} <= facts.keys()
    for name, meaning in facts.items():
        data = (node.directory / name).read_bytes()
        message = wire.decode(data)
        assert with_unused_fields(captures.describe(message)) == with_unused_fields(meaning), ADVICE
        assert RING_ENCODERS[type(message)](message) == data, ADVICE


@recorded("capture-ais")
def test_ais_frames_are_decoded_and_encoded_as_before(node: Node, facts: Any) -> None:
    assert facts
    for name, meaning in facts.items():
        data = (node.directory / name).read_bytes()
        assert captures.describe_ais(data) == meaning, ADVICE
        frame, body = captures.decode_ais(data)
        assert stream.encode_frame(stream.FrameKind(frame.kind), body, frame.sequence) == data
