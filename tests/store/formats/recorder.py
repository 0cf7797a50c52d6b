"""Record the formats of replicated objects in `golden`, one set of files per format level.

Usage: python -m tests.store.formats.recorder

This writes the files of the highest level, unless it has been released.
"""

import asyncio
import lzma
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal
from hashlib import sha256
from inspect import Parameter, signature
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any
from unittest.mock import ANY, patch
from uuid import UUID

from msgspec import msgpack

import unisono
from tests.ais.wire.formats import describe
from tests.store.state.test_fuzzing import Fuzzer
from tests.store.support.simulated_members import Members
from tests.support import golden
from unisono import Counter, Dict, Put, Queue, Set, admin
from unisono.admin import StoreStatus
from unisono.replication import envelope
from unisono.replication.admin import ADMIN_LEVELS
from unisono.replication.levels import LEVELS
from unisono.replication.protocol import messages, replica
from unisono.replication.protocol.log import LogEntry, decode_view_record
from unisono.replication.protocol.storage import SnapshotHeader
from unisono.replication.protocol.transfer import Trailer
from unisono.replication.storage import records
from unisono.replication.storage.maintenance import read_log
from unisono.store.server.clients import Principal
from unisono.store.state import catalog as catalog_module
from unisono.store.state import operations
from unisono.store.state.catalog import FORMAT, Catalog, CatalogHeader
from unisono.store.state.lease_records import LeaseRecord
from unisono.store.state.lock_table import Row
from unisono.store.state.object_table import BUILTIN_TYPES, ObjectRecord
from unisono.store.state.store_clock import ClockRecord
from unisono.store.wire import messages as client_messages
from unisono.store.wire import payloads
from unisono.store.wire.keys import encode_key
from unisono.store.wire.permissions import READ_WRITE
from unisono.store.wire.plain_values import encode_plain
from unisono.testing import Cluster

GOLDEN = Path(__file__).with_name("golden")
STEPS = 1_000
DIGESTS = 25
KEYS = [None, True, -1, 2**70, 1.0, 0.5, "é", b"\0", (1, ("a",)), UUID(int=1), date(2020, 1, 2)]
VALUES = [
    *KEYS,
    *("\ud800", [[], {}], {(1, 2): {"a": (3,)}}, Decimal("1.50e3"), timedelta(-1, 2, 3)),
    *(time(1, 2, 3, 4), datetime(2020, 1, 2, 3, 4, 5, 6, UTC)),
]
JOB = {"id": ANY, "state": "ready", "attempt": 0, "error": None, "value": b"item"}
CONTENTS = {"dict": {"key": [1, "two"]}, "set": ["member"], "queue": [JOB], "counter": 5}


def describe_layouts() -> list[str]:
    """Return the version numbers, and the fields of everything that is sent or stored."""
    versions = (
        f"replication protocol {messages.PROTOCOL_VERSION}, "
        f"client protocol {client_messages.VERSION}, "
        f"control protocol {ADMIN_LEVELS}, storage format {records.FORMAT_VERSION}, "
        f"snapshot layout {FORMAT}"
    )
    layouts = describe(
        *(messages.Message, Trailer),
        *(client_messages.FromClient, client_messages.FromMember, StoreStatus),
        operations.Operation,
        *(LeaseRecord, CatalogHeader, ClockRecord, ObjectRecord, Row),
        *(
            records.Manifest,
            SnapshotHeader,
        ),
    )
    return [versions, *records.SCHEMA, *layouts]


def _list_parameters(method: Any) -> list[Parameter]:
    _, *parameters = signature(method).parameters.values()
    return [each.replace(annotation=Parameter.empty) for each in parameters]


def describe_encodings(level: int) -> list[str]:
    """Return what must stay the same for as long as `level` is supported."""
    signatures = [
        f"{name}: {command}({', '.join(map(str, _list_parameters(getattr(cls, command))))})"
        for name, cls in BUILTIN_TYPES.items()
        for command in cls.list_commands(level)
    ]
    return [
        *signatures,
        *(f"key {encode_key(key)!a}" for key in KEYS),
        *(f"value {encode_plain(value).hex()}" for value in VALUES),
        f"envelope {envelope.wrap(b'message', (1, 2)).hex()}",
    ]


@contextmanager
def without_error_texts() -> Iterator[None]:
    """Keep the wording of exceptions, which affects no execution, out of snapshots."""

    def encode_type(error: Exception) -> bytes:
        return type(error).__name__.encode()

    with (
        patch.object(payloads, "encode_error", encode_type),
        patch.object(catalog_module, "encode_error", encode_type),
    ):
        yield


def apply_entry(catalog: Catalog, entry: LogEntry) -> None:
    if entry.client:
        catalog.apply(entry)
    else:
        catalog.start_view(entry.index, decode_view_record(entry.data))


def execute(log: Sequence[LogEntry]) -> tuple[list[str], list[bytes]]:
    """Return digests of the state at regular intervals, and the final snapshot."""
    catalog, digests = Catalog(), []
    with without_error_texts():
        for entry in log:
            apply_entry(catalog, entry)
            if not entry.index % (len(log) // DIGESTS or 1):
                digest = sha256(b"".join(catalog.snapshot())).hexdigest()[:16]
                digests.append(f"{entry.index}: {digest}, {catalog.used_bytes} bytes")
        return digests, [*catalog.snapshot()]


def generate_log() -> list[LogEntry]:
    """Return random operations on all types and on the lock table, valid or not."""
    log: list[LogEntry] = []
    apply, start_view = Catalog.apply, Catalog.start_view

    def record_entry(catalog: Catalog, entry: LogEntry) -> None:
        log.append(entry)
        apply(catalog, entry)

    def record_view(catalog: Catalog, index: int, view: Any) -> None:
        log.append(LogEntry(index, b"", b"", index, (0, 0), msgpack.encode(view)))
        start_view(catalog, index, view)

    with patch.multiple(Catalog, apply=record_entry, start_view=record_view):
        fuzzer = Fuzzer(1)
        for _ in range(STEPS):
            fuzzer.step()
    return log


async def _use_keys(keys: Dict) -> None:
    """Do what random operations rarely achieve."""
    await keys.set("expires", 1, ttl=1)
    await keys.set("stays", 2, ttl=100)
    await keys.set("count", 3, if_revision=0)
    await keys.set("ephemeral", 3, ephemeral=True)
    await keys.increment("count")
    await keys.transaction(require={"new": 0}, put={"new": Put(4, ttl=100)}, delete=["stays"])
    await keys.transaction(require={"new": 0}, put={"refused": 5})


async def _use_job_keys(jobs: Queue) -> None:
    """Leave a dead letter and a ready job with the same key."""
    dead = await jobs.put(1, key=("a", 1), attempts=1)
    await jobs.put(2, key=("a", 1))
    with suppress(OSError):
        async with jobs.reserve():
            raise OSError
    await jobs.put(3, key=("a", 1), follow_up=True)
    await jobs.retry(dead.id)
    await jobs.discard((await jobs.put(4, key="b")).id)


async def _use_transactions(client: unisono.Cluster) -> None:
    """Commit one, and have it refused the second time."""
    keys, jobs = await client.open("ledger", Dict), await client.open("follow-ups", Queue)
    await jobs.put(1)
    (job,) = await jobs.take()
    for _ in range(2):
        with suppress(unisono.JobGone):
            async with client.transaction() as tx:
                tx.set(keys, "a", await tx.get(keys, "a", 0) + 1, ttl=100)
                tx.put(jobs, 2, key="b", delay=100)
                tx.acknowledge(job)


async def _use_cluster(members: Members) -> None:
    members.start()
    await members.wait_until_synced()
    members.kill(3)
    for name in "web", "retired":
        seen = Principal(name, READ_WRITE, "host", expiry_ns=2**62, certificate=f"{name}:1f")
        members.gateways[1].member.client_expiry.on_connected(seen)
    await members.nodes[1].admin.dismiss("retired")
    async with unisono.connect(f"tls://{members.addresses[0]}") as client, client.lock("lock"):
        await (await client.open("dict", Dict)).update(CONTENTS["dict"])
        await (await client.open("set", Set)).add("member")
        await (await client.open("queue", Queue)).put(b"item")
        await (counter := await client.open("counter", Counter)).add(5)
        await counter.get()
        await _use_keys(await client.open("keys", Dict))
        await _use_job_keys(await client.open("keyed jobs", Queue))
        await _use_transactions(client)
        members.start(3)
        await asyncio.sleep(3)
    async with unisono.connect(f"tls://{members.addresses[0]}?reads=leased") as client:
        await (await client.open("counter", Counter)).get()
    await asyncio.sleep(1)


def collect_samples() -> dict[str, Any]:
    """Return one message of each type that a cluster sends, its files, and two executed logs."""
    cluster = Cluster(3)
    with (
        TemporaryDirectory() as name,
        patch.object(replica, "decode_message", wraps=messages.decode_message) as decode,
        patch.object(client_messages, "_encode", wraps=client_messages._encode) as encode,
    ):
        root = Path(name)
        cluster.run(_use_cluster(Members(cluster, directory=root)))
        admin.backup_store(root / "1", root / "backup")
        files = {path.name: path.read_bytes() for path in (root / "1").glob("main.*")}
        files["backup"] = (root / "backup").read_bytes()
        contents = read_log(root / "backup").contents
    received = [bytes(call.args[0]) for call in decode.call_args_list]
    by_type = {type(messages.decode_message(each)): each for each in received}
    frames = {
        type(call.args[0]): client_messages.encode_frame(call.args[0])
        for call in encode.call_args_list
    }
    return {
        "messages": [*by_type.values()],
        "frames": [*frames.values()],
        "files": files,
        "histories": [(log, *execute(log)) for log in ([*contents.entries], generate_log())],
    }


def record_samples() -> bytes:
    return lzma.compress(msgpack.encode(collect_samples()))


def read_samples(level: int) -> dict[str, Any]:
    return msgpack.decode(lzma.decompress((GOLDEN / f"samples-{level}.xz").read_bytes()))


def main() -> None:
    level = LEVELS.high
    files = {
        f"layouts-{level}.txt": "\n".join([*describe_layouts(), ""]).encode(),
        f"encodings-{level}.txt": "\n".join([*describe_encodings(level), ""]).encode(),
        f"samples-{level}.xz": record_samples(),
    }
    golden.record({GOLDEN / name: data for name, data in files.items()})


if __name__ == "__main__":
    main()
