"""This tree continues from the files that a release has written, and understands its packets.

`recordings` describes what each archive in `golden` contains. The programs run on a copy.
"""

from collections.abc import Callable, Iterator
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

import pytest

from tests.support.golden import ADVICE
from tests.upgrade import captures
from tests.upgrade.programs import SECONDS_MAX, Node, query
from tests.upgrade.recordings import GOLDEN, JOB_KEYS_LEVEL, VALUES, extract
from unisono import PermissionDenied, UsageError, ais, blocking
from unisono.ais.wire import stream
from unisono.engine.totem import wire
from unisono.replication.levels import LEVELS
from unisono.replication.storage.maintenance import read_log
from unisono.replication.storage.records import FileId

PARTS = ("snapshot", "log")
STORES = ("store", "store-upgraded")
STATUS_OFF = 3
Load = Callable[[str], Any]


@pytest.fixture
def node() -> Iterator[Node]:
    with TemporaryDirectory() as directory:  # short enough for the path of a socket
        yield Node(Path(directory))


@pytest.fixture(params=sorted(path.name for path in GOLDEN.iterdir()))
def load(request: pytest.FixtureRequest, node: Node, monkeypatch: pytest.MonkeyPatch) -> Load:
    """Provide a function that puts a recording on the node, and returns its facts.

    A replica does not trust a copy of its files, so they must seem to have kept their inodes.
    """
    monkeypatch.setattr(FileId, "matches", lambda *_: True)
    return lambda name: extract(GOLDEN / request.param / f"{name}.tar.xz", node.directory)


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
@pytest.mark.parametrize("name", STORES)
def test_member_continues_from_its_directory(node: Node, load: Load, name: str) -> None:
    facts = load(name)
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
        if facts["level"] < LEVELS.high:
            query("admin", "raise-level", "--yes", node.store)
            assert query("admin", "status", node.store)["level"] == LEVELS.high
        assert member.stop()[0] == 0
    check_writes_were_stored(node)


@pytest.mark.long
@pytest.mark.parametrize("name", STORES)
def test_member_continues_from_a_backup(node: Node, load: Load, name: str) -> None:
    facts = load(name)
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
@pytest.mark.parametrize("source", ["directory", "backup"])
def test_ais_daemon_continues(node: Node, load: Load, source: str) -> None:
    facts, state = load("ais"), node.directory / "ais-state"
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
def test_fencing_daemon_keeps_an_open_migration(node: Node, load: Load) -> None:
    """Neither VM exists on the host, so only the recorded table can tell them apart."""
    load("fencing")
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
def test_unisonod_continues_its_ring_sequence(node: Node, load: Load) -> None:
    facts = load("engine")
    with node.unisonod():
        status = query("status", "--seconds", "0", "--instance", node.directory)
    assert status["ring"]["seq"] > facts["seq"]


def test_blackbox_dump_is_read(node: Node, load: Load) -> None:
    """The wording of an event may change, so its text is not compared."""
    recorded, dump = load("engine")["entries"], query("blackbox", node.directory / "dump")
    assert recorded and not dump["damage"]
    for before, entry in zip(recorded, dump["entries"], strict=True):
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


def test_ring_packets_are_decoded_and_encoded_as_before(node: Node, load: Load) -> None:
    meanings = load("capture-ring")
    assert {"Token", "Token-cargo", "Token-wide-cargo"} <= meanings.keys()
    for name, meaning in meanings.items():
        data = (node.directory / name).read_bytes()
        message = wire.decode(data)
        assert captures.describe(message) == meaning, ADVICE
        assert RING_ENCODERS[type(message)](message) == data, ADVICE


def test_ais_frames_are_decoded_and_encoded_as_before(node: Node, load: Load) -> None:
    meanings = load("capture-ais")
    assert meanings
    for name, meaning in meanings.items():
        data = (node.directory / name).read_bytes()
        assert captures.describe_ais(data) == meaning, ADVICE
        frame, body = captures.decode_ais(data)
        assert stream.encode_frame(stream.FrameKind(frame.kind), body, frame.sequence) == data
