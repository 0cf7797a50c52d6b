"""Record the files that this tree's programs write, for `test_recordings` in later commits.

`freeze` runs this module in namespaces of its own, so that no file depends on the host. It needs
QEMU and the git history. Each recording is an archive in `golden/RELEASE`, whose `facts.json` has
what differs from run to run, such as IDs and fencing tokens. Its keys and credentials are public.
Each directory is recorded twice: as a kill leaves it, and after a clean stop.
"""

import asyncio
import io
import json
import signal
import socket
import subprocess
import sys
import tarfile
from collections.abc import AsyncIterator, Callable, Iterable, Iterator, Mapping
from contextlib import ExitStack, asynccontextmanager, contextmanager, suppress
from datetime import date
from decimal import Decimal
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any, Final

import unisono
from tests.interop.fencing.diskless_vms import execute
from tests.rigs.processes.programs import Process, read_until, running, wait_until
from tests.support.golden import ROOT
from tests.upgrade import captures, releases
from tests.upgrade.fencing import QEMU
from tests.upgrade.programs import KEY_FILE, SECONDS_MAX, Node, query, write_private
from unisono import ais, blocking
from unisono.replication import Replica, replicate
from unisono.replication.levels import LEVELS

GOLDEN: Final = Path(__file__).with_name("golden")
FACTS: Final = "facts.json"
CENTURY_DAYS: Final = 36_500
DAY_SECONDS: Final = 86_400
CENTURY_SECONDS: Final = CENTURY_DAYS * DAY_SECONDS
VALUES: Final = {"text": "é", 7: [1.5, None], ("a", 1): {"on": date(2020, 1, 2)}, b"": Decimal(3)}
JOB_KEYS_LEVEL: Final = 5
TRANSACTIONS_LEVEL: Final = 6
ALL_USERS: Final = (ais.Entry(sum(ais.Right), everybody=True),)
VM_UUID: Final = "6695eb01-f6a4-8304-79aa-97f2502e1060"
OPERATIONS: Final = (b"snapshot", b"\0\xff", b"log")
Files = dict[str, bytes]
Recordings = dict[str, tuple[Files, Any]]
"""The files and the facts of archives, by name."""


def write_archive(path: Path, files: Files, facts: Mapping[str, Any]) -> None:
    with tarfile.open(path, "w:xz") as archive:
        for name, data in sorted({**files, FACTS: json.dumps(facts).encode()}.items()):
            assert bytes(ROOT) not in data, f"{name} contains the path of the checkout"
            entry = tarfile.TarInfo(name)
            entry.size = len(data)
            archive.addfile(entry, io.BytesIO(data))


def extract(path: Path, directory: Path) -> Any:
    """Copy a recording into a private directory, and return its facts."""
    directory.mkdir(0o700, exist_ok=True)
    with tarfile.open(path) as archive:
        for entry in archive:
            file, target = archive.extractfile(entry), directory / entry.name
            assert file is not None
            target.parent.mkdir(0o700, exist_ok=True)
            write_private(target, file.read())
    return json.loads((directory / FACTS).read_text())


def _read(node: Node, *patterns: str) -> Files:
    """Return the files that match, without the reserve, which is only allocated space."""
    files = {}
    for pattern in patterns:
        paths = [path for path in node.directory.glob(pattern) if path.is_file()]
        assert paths, f"no file matches {pattern}"
        files |= {
            str(path.relative_to(node.directory)): path.read_bytes()
            for path in paths
            if path.suffix != ".reserve"
        }
    return files


@contextmanager
def _frozen(process: Process) -> Iterator[None]:
    """Stop a process, so that its files are as after a crash."""
    process.send_signal(signal.SIGSTOP)
    status = Path(f"/proc/{process.pid}/status")
    wait_until(lambda: "T (stopped)" in status.read_text())
    try:
        yield
    finally:
        process.send_signal(signal.SIGCONT)


def _fill_store(cluster: blocking.Cluster, part: str, level: int) -> None:
    """Create an object of each type, with `part` at the start of its name."""
    table = cluster.open(f"{part}/dict", blocking.Dict)
    table.update(VALUES)
    table.set("deleted", 1)
    table.delete("deleted")
    table.set("expires", 2, ttl=CENTURY_SECONDS)
    cluster.open(f"{part}/set", blocking.Set).add(("member", 1))
    cluster.open(f"{part}/counter", blocking.Counter).add(5)
    jobs = cluster.open(f"{part}/queue", blocking.Queue)
    jobs.put("dead", attempts=1)
    with suppress(OSError), jobs.reserve():
        raise OSError
    jobs.put("ordinary")
    jobs.put("urgent", priority=1)
    jobs.put("delayed", delay=CENTURY_SECONDS)
    if level >= JOB_KEYS_LEVEL:
        jobs.put("keyed", key=("key", 1))
    if level >= TRANSACTIONS_LEVEL:
        _fill_outbox(cluster, part)
    cluster.admin.revoke(f"revoked-{part}")


def _fill_outbox(cluster: blocking.Cluster, part: str) -> None:
    """Finish a job with a transaction, and replace the job that it has queued."""
    totals = cluster.open(f"{part}/totals", blocking.Dict)
    outbox = cluster.open(f"{part}/outbox", blocking.Queue)
    outbox.put(5)
    with outbox.reserve() as job, cluster.transaction() as transaction:
        transaction.set(totals, "cents", job.value)
        transaction.put(outbox, "first draft", key="receipt")
        transaction.acknowledge(job)
    outbox.put("second draft", key="receipt", replace=True)


def record_store(node: Node, archive: str = "store") -> Recordings:
    """Record a snapshot, a log after it, and a backup of both, while a client holds a lock."""
    patterns = "store/*", "backup", "*.pem", KEY_FILE
    rights = {"admin": ["--admin"], "reader": ["--read", "snapshot/"]}
    for name in *rights, "revoked-snapshot", "revoked-log":
        options = "--days", str(CENTURY_DAYS), "-k", node.key, "-o", node.directory / f"{name}.pem"
        query("auth", "credentials", name, *rights.get(name, ()), *options)
    with node.member() as member:
        status = query("admin", "status", node.store)
        with node.connect("admin") as cluster:
            _fill_store(cluster, "snapshot", status["level"])
        assert member.stop()[0] == 0  # a clean stop writes a checkpoint
    with node.member() as member, ExitStack() as successor, node.connect("admin") as cluster:
        _fill_store(cluster, "log", status["level"])
        lease = cluster.grant_lease(CENTURY_SECONDS)
        revision = cluster.open("leased", blocking.Dict).set("key", "value", lease=lease)
        with cluster.lock("held", value="holder") as held:
            query("admin", "backup", node.store, node.directory / "backup")
            with _frozen(member.process):
                killed = _read(node, *patterns)
            facts = {"lease": lease.id, "revision": revision, "token": held.token}
            assert member.stop()[0] == 0
            stopped = _read(node, *patterns)
            successor.enter_context(node.member())  # for the client to release its lock
    facts |= {key: status[key] for key in ("cluster", "member", "level")}
    return {archive: (killed, facts), f"{archive}-stopped": (stopped, facts)}


def record_upgraded_store(node: Node) -> Recordings:
    """Record a store that the previous release has created, and whose level was not raised."""
    previous = releases.from_commit(releases.PINNED).command("unisono")
    options = "--data-dir", node.store, "--serve", f"unix:{node.directory}/member.sock"
    with running(previous, "member", "--json", *options, stdout=subprocess.PIPE, text=True) as old:
        read_until(old.stdout, "addresses")
        query("data", "set", "--url", options[-1], "created", "by", "the previous release")
        old.terminate()
        assert old.wait(SECONDS_MAX) == 0
    return record_store(node, "store-upgraded")


class History:
    """A state for `replicate`, which keeps every operation."""

    def __init__(self) -> None:
        self.operations: list[bytes] = []

    def apply(self, operation: bytes) -> None:
        self.operations.append(operation)

    def snapshot(self) -> list[bytes]:
        return [*self.operations]

    def restore(self, records: Iterable[bytes]) -> None:
        self.operations = [*records]


@asynccontextmanager
async def replica_of(node: Node, state: History) -> AsyncIterator[Replica]:
    async with (
        unisono.embedded("history") as cluster,
        replicate(cluster, "history", state, data_dir=node.directory / "replica") as replica,
    ):
        yield replica


def record_replica(node: Node) -> Recordings:
    """Record the directory of a state machine that `replicate` runs, and a backup."""

    async def run() -> Files:
        async with replica_of(node, History()) as replica:
            for operation in OPERATIONS[:-1]:
                await replica.commit(operation)
        async with replica_of(node, History()) as replica:
            await replica.commit(OPERATIONS[-1])
            return _read(node, "replica/*")  # nothing else runs meanwhile, as after a kill

    killed = asyncio.run(run())
    query("admin", "backup", node.directory / "replica", node.directory / "backup")
    stopped = _read(node, "replica/*", "backup")
    return {"replica": (killed, {}), "replica-stopped": (stopped, {})}


def _fill_ais(session: ais.blocking.Session, part: str) -> None:
    """Create an object of each kind for all users, since any user may run the tests."""
    shared: Any = {"policy": ALL_USERS}
    with session.checkpoint(f"{part}/checkpoint", **shared) as checkpoint:
        checkpoint.set("section", b"data")
    persistent = ais.QueueAttributes((4096,) * 4, is_persistent=True)
    with session.queue(f"{part}/queue", create=persistent, **shared):
        session.send(f"{part}/queue", b"ordinary")
        session.send(f"{part}/queue", b"urgent", priority=0)
    group = session.group(f"{part}/group")
    group.create(**shared)
    group.insert(f"{part}/queue")
    with session.channel(f"{part}/channel", **shared) as channel:
        channel.publish(b"retained", "topic", keep=DAY_SECONDS, audience=ais.EVERYBODY)


def record_ais(node: Node) -> Recordings:
    """Record the state directory as `record_store` does."""
    patterns = "ais-state/*", "backup", KEY_FILE
    with node.unisonod():
        with node.aisd(), ais.blocking.connect(node.directory, timeout=SECONDS_MAX) as session:
            _fill_ais(session, "snapshot")
        with (
            node.aisd() as daemon,
            ais.blocking.connect(node.directory, timeout=SECONDS_MAX) as session,
        ):
            _fill_ais(session, "log")
            with session.lock("lock", policy=ALL_USERS) as lock:
                token = lock.token
            status = query("ais", "status", "--instance", node.directory)["ais"]
            query("admin", "backup", node.directory / "ais-state", node.directory / "backup")
            with _frozen(daemon):
                killed = _read(node, *patterns)
    facts = {"state_id": status["state_id"], "token": token}
    return {"ais": (killed, facts), "ais-stopped": (_read(node, *patterns), facts)}


def record_fencing(node: Node, *, is_cluster: bool = True) -> Recordings:
    """Record a host that has fenced the VM `fenced`, and from which `migrated` has left."""
    archive, table, mark = (
        ("fencing", "owners.json", r"migration\":1")
        if is_cluster
        else ("fencing-alone", "last-runs.json", '"run":"migrated"')
    )
    patterns = "format.json", table, "served-requests", KEY_FILE
    machines = node.directory / "machines"

    @contextmanager
    def machine(name: str, uuid: str) -> Iterator[Process]:
        monitor = f"unix:{machines}/{name}.sock,server=on,wait=off"
        with running(*QEMU, "-name", name, "-uuid", uuid, "-qmp", monitor) as process:
            wait_until((machines / f"{name}.sock").exists, process=process)
            wait_until(lambda: node.fence("status", name).returncode == 0, process=process)
            yield process

    with node.unisonod(), node.fenced(is_cluster=is_cluster) as daemon:
        with machine("fenced", VM_UUID.replace("6695", "7706")):
            assert node.fence("off", "fenced").returncode == 0
        with machine("migrated", VM_UUID) as process:
            monitor = machines / "migrated.sock"
            execute(monitor, "migrate", {"uri": "exec:cat >/dev/null"})
            wait_until(lambda: execute(monitor, "query-migrate")["status"] == "completed")
            assert node.fence("status", "migrated").returncode == 0
            execute(monitor, "quit")
            process.wait(SECONDS_MAX)
        read_table = (node.directory / table).read_text
        wait_until(lambda: mark in read_table(), describe=read_table)
        with _frozen(daemon):
            killed = _read(node, *patterns)
    return {archive: (_read(node, *patterns), {}), f"{archive}-killed": (killed, {})}


def record_engine(node: Node) -> Recordings:
    """Record the ring's sequence number, and a blackbox dump: on request, and of a kill."""

    def record(*, is_killed: bool) -> tuple[Files, Any]:
        with node.unisonod(status=-signal.SIGKILL if is_killed else 0) as daemon:
            ring = query("status", "--seconds", "0", "--instance", node.directory)["ring"]
            if is_killed:
                daemon.kill()
            else:
                query("blackbox", "--request", "--instance", node.directory)
        wait_until(lambda: any(node.directory.glob("blackbox-*.dump")))
        (dump,) = node.directory.glob("blackbox-*.dump")
        files = _read(node, "ringid_1", KEY_FILE) | {"dump": dump.read_bytes()}
        entries = query("blackbox", dump)["entries"]
        dump.unlink()
        return files, {"seq": ring["seq"], "entries": entries}

    with node.unisonod():
        pass
    return {"engine": record(is_killed=False), "engine-killed": record(is_killed=True)}


RECORDERS: Final[dict[str, Callable[[Node], Recordings]]] = {
    "store": record_store,
    "store-upgraded": record_upgraded_store,
    "replica": record_replica,
    "ais": record_ais,
    "fencing": record_fencing,
    "fencing-alone": partial(record_fencing, is_cluster=False),
    "engine": record_engine,
    "capture-ring": lambda node: {"capture-ring": captures.capture_ring(node)},
    "capture-ais": lambda node: {"capture-ais": captures.capture_ais(node)},
}


def main(directory: Path) -> None:
    socket.sethostname("example")
    subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
    for record in RECORDERS.values():
        with TemporaryDirectory(prefix="recording-", dir="/tmp") as temporary:
            recordings = record(Node(Path(temporary)))
        for name, (files, facts) in recordings.items():
            assert name != "store" or facts["level"] == LEVELS.high
            write_archive(directory / f"{name}.tar.xz", files, facts)
            print(f"{name}: recorded")


if __name__ == "__main__":
    main(Path(sys.argv[1]))
