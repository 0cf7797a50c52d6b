"""Record the AIS formats in tests/ais/wire/golden, one file per version.

Usage: python -m tests.ais.wire.formats

This writes the files of the current versions, except those that have been released.
"""

import json
import lzma
from collections.abc import Iterator
from enum import Enum
from pathlib import Path
from random import Random
from typing import Any, get_args, get_origin, get_type_hints

from tests.ais.services.test_random import OPEN_REQUESTS, RequestGenerator
from tests.support import golden
from unisono._base.errors import CsError
from unisono._base.ids import SECOND
from unisono._base.levels import Levels
from unisono.ais.daemon.sealed_group import BOOT_TIME, PURPOSE
from unisono.ais.services import state as state_module
from unisono.ais.services.context import Absence
from unisono.ais.services.daemons import DaemonProcess, Daemons
from unisono.ais.services.state import COLLECTIONS, State
from unisono.ais.wire import messages, stream
from unisono.ais.wire.messages import Announcement, Operation, OperationType
from unisono.ais.wire.objects import ConnectionId, Principal, Reply, Response
from unisono.ais.wire.records import encode
from unisono.ais.wire.versions import CLIENT_LEVELS, GROUP_PROTOCOL, LEVELS, PeerVersion
from unisono.replication.protocol.log import LogEntry, ViewRecord
from unisono.replication.protocol.messages import Message
from unisono.replication.protocol.storage import SnapshotHeader
from unisono.replication.sealed.members import SealedMembers
from unisono.replication.storage.records import Manifest

GOLDEN = Path(__file__).with_name("golden")
REQUESTS = 1_200
START_TIME = 1_700_000_000 * SECOND


RECORDED_NAMES = {("DoViewChange", "machine"): "reserved"}
"""What the recordings call a field that has been renamed. Only its position is encoded."""


def describe(*roots: Any) -> list[str]:
    """Return one line for each record and enumeration that the types in `roots` can contain."""
    lines: dict[Any, str] = {}

    def name(kind: Any) -> str:
        if arguments := get_args(kind):
            origin = getattr(get_origin(kind), "__name__", "").replace("UnionType", "Union")
            return f"{origin}[{', '.join(map(name, arguments))}]"
        if not getattr(kind, "__module__", "").startswith("unisono."):
            return str(getattr(kind, "__name__", "..."))
        if hasattr(kind, "__supertype__"):
            return name(kind.__supertype__)
        if kind not in lines:
            lines[kind] = ""
            lines[kind] = f"{kind.__name__}({', '.join(list_fields(kind))})"
        return str(kind.__name__)

    def list_fields(kind: Any) -> list[str]:
        if issubclass(kind, Enum):
            return [f"{each.name}={each.value}" for each in kind]
        tag = getattr(getattr(kind, "__struct_config__", None), "tag", None)
        hints = get_type_hints(kind)
        fields = [
            f"{RECORDED_NAMES.get((kind.__name__, field), field)}: {name(hints[field])}"
            for field in kind.__match_args__
        ]
        return fields if tag is None else [f"tag={tag}", *fields]

    for root in roots:
        name(root)
    return sorted(lines.values())


def list_messages() -> list[str]:
    return [f"{number} {kind.__name__}" for number, kind in messages.MESSAGES.items()]


def describe_client_protocol() -> list[str]:
    frames = stream.FrameKind, stream.Hello, stream.Welcome, stream.Goodbye, Response
    layouts = describe(*frames, *messages.MESSAGES.values())
    return [f"header {stream.HEADER.format}", *list_messages(), *layouts]


def describe_group_protocol() -> list[str]:
    """Return the replication messages, and the bytes with which a sole member authenticates."""
    me = 1, 2
    hello, claim = PeerVersion(GROUP_PROTOCOL, Levels(4, 5), "6.7").encode(), BOOT_TIME.pack(3)
    member = SealedMembers([b"key"], PURPOSE, me, bytes, hello=hello, claim=claim)
    member.prepare_view([me])
    member.view([me], quorate=True)
    sent = []
    while message := member.take():
        sent.append(message)
        member.receive(message, me)
    sent.append(member.seal(b"message"))
    return [
        *(each.hex() for each in sent),
        *describe(Message, LogEntry, ViewRecord, SnapshotHeader),
    ]


def describe_format_level() -> list[str]:
    operations = OperationType, Announcement, messages.ClientProcess, messages.Digest
    records = (
        state_module._SharedRecord,
        state_module._ConnectionRecord,
        state_module._LostConnectionRecord,
        state_module._LeaseRecord,
        Absence,
        *(each.record for each in COLLECTIONS),
    )
    stored = Manifest, LogEntry, ViewRecord, SnapshotHeader
    layouts = describe(
        *operations, messages.StatePart, *records, *stored, *messages.MESSAGES.values()
    )
    return [f"header {messages._HEAD.format}", *list_messages(), *layouts]


LAYOUTS = {
    f"client-protocol-{CLIENT_LEVELS.high}.txt": describe_client_protocol,
    f"group-protocol-{GROUP_PROTOCOL}.txt": describe_group_protocol,
    f"format-level-{LEVELS.high}.txt": describe_format_level,
}


FINAL_REQUESTS = [
    each._replace(name=b"final-%d" % n)
    for n, each in enumerate(OPEN_REQUESTS)
    if "name" in each._fields
]
"""Requests that leave an object of every kind in the snapshot, whatever the random ones did."""


def create_state() -> State:
    """Return the state that a recorded log starts from."""
    state = State()
    daemons = Daemons((DaemonProcess(1, 1), DaemonProcess(2, 2)), (1, 2), {})
    state.start_view(daemons, bytes(16), START_TIME // 1_000)
    return state


def generate_operations(state: State) -> Iterator[Operation]:
    """Yield random requests of several clients. The caller applies each one to `state`."""
    random, time = Random(5), START_TIME
    announcement = Announcement(LEVELS, (), b"", time).encode()
    clients = {ConnectionId(1 + n % 2, 1, n): RequestGenerator(random) for n in range(1, 5)}
    for node in (1, 2):
        yield Operation(OperationType.JOINED, ConnectionId(node, 1, 0), time, body=announcement)
    for ident in clients:
        principal = Principal(ident.node, 1001 + ident.number // 4, 100, pid=ident.number)
        yield Operation(OperationType.CONNECT, ident, time, body=encode(principal))
        if ident.number > 1:
            yield Operation(OperationType.LEASE, ident, time, 1, body=encode(8 * SECOND))
    for sequence in range(1, REQUESTS):
        ident, generator = random.choice([*clients.items()])
        time += SECOND // 200
        request = generator.any_request(time, sequence)
        body = messages.encode_message(request)
        yield Operation(OperationType.REQUEST, ident, time, sequence, sequence - 1, body)
        for reply in state.drain():
            if isinstance(reply, Reply) and reply[:2] == (ident, sequence):
                if reply.response.code == CsError.OK:
                    generator.learn(request, messages.decode_message(reply.response.body))
    for sequence, request in enumerate(FINAL_REQUESTS, REQUESTS):
        ident, body = ConnectionId(1, 1, 2), messages.encode_message(request)
        yield Operation(OperationType.REQUEST, ident, time, sequence, sequence - 1, body)
    yield Operation(OperationType.JOINED, ConnectionId(2, 2, 0), time, body=announcement)


def record_history() -> bytes:
    """Return a log of operations and the snapshot that it leads to."""
    state, log = create_state(), []
    for operation in generate_operations(state):
        log.append(messages.encode_operation(operation))
        state.apply(log[-1])
    history = {"log": log, "snapshot": [*state.snapshot()]}
    return lzma.compress(json.dumps(history, default=bytes.hex).encode())


def history_path(level: int) -> Path:
    return GOLDEN / f"format-level-{level}.json.xz"


def read_history(level: int) -> tuple[list[bytes], list[bytes]]:
    """Return the recorded log and snapshot of a format level."""
    history = json.loads(lzma.decompress(history_path(level).read_bytes()))
    return [*map(bytes.fromhex, history["log"])], [*map(bytes.fromhex, history["snapshot"])]


def main() -> None:
    files = {GOLDEN / name: "\n".join([*lines(), ""]).encode() for name, lines in LAYOUTS.items()}
    golden.record(files | {history_path(LEVELS.high): record_history()})


if __name__ == "__main__":
    main()
