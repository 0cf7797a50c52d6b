"""Descriptions of the engine's formats, which `test_formats` compares with those in `golden`.

Each has the encoding of sample messages, and the layouts and numbers that the wire modules define,
which also reveals additions. `python -m tests.engine.formats` records the levels that have not been
released, and appends new entries to the extensible formats.
"""

from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import replace
from enum import Enum
from pathlib import Path
from struct import Struct
from types import ModuleType
from typing import get_args, get_type_hints, is_typeddict

from tests.engine.services.bus import settings
from tests.support import golden
from unisono._base.crypto import derive, group_key
from unisono._base.ids import MS, SECOND, Nanos, NodeId, Pid, RingId, RingSeq
from unisono._base.levels import Levels
from unisono._base.log_events import LogEvent
from unisono.blackbox import dump
from unisono.engine import status
from unisono.engine.config.changes import (
    FINGERPRINTED,
    Change,
    Changes,
    ConfigurationRead,
    fingerprint,
)
from unisono.engine.config.settings import Failover, KnetSettings, QuorumSettings, RingSettings
from unisono.engine.daemon import nodelist_check
from unisono.engine.diagnosis import exchange, memories
from unisono.engine.diagnosis.history import Incident, RingChange, Subject
from unisono.engine.limits import TOKEN_BYTES_MAX
from unisono.engine.net.health import reports as health
from unisono.engine.net.knet import stored_crypto
from unisono.engine.net.knet import wire as knet
from unisono.engine.net.knet.crypto import PacketCrypto
from unisono.engine.net.links.events import TOPIC_LEVELS, Topic
from unisono.engine.net.ust import wire as ust
from unisono.engine.services.vetoes import make_report
from unisono.engine.totem import wire as totem
from unisono.engine.totem.joins import Refusal, make_refusal, make_relay
from unisono.engine.totem.leases import TERM_TICKS, TICKS_PER_TIMEOUT
from unisono.engine.totem.wire import encode_join
from unisono.engine.wire import stream_protocol as stream
from unisono.engine.wire.announcement import Announcement
from unisono.engine.wire.service import extension, keyring, reload
from unisono.store.metrics import FAMILIES

GOLDEN = Path(__file__).with_name("golden")
ONE, TWO, THREE = NodeId(1), NodeId(2), NodeId(3)
RING = RingId(TWO, RingSeq(12))
RELEASE = Announcement(Levels(3, 4), "1.2.3")
KID = b"kid0"


def _hex(samples: Mapping[str, bytes]) -> Iterator[str]:
    return (f"{name}: {data.hex()}" for name, data in samples.items())


def _numbers(enum: Iterable[Enum]) -> str:
    return ",".join(str(member.value) for member in enum)


def _definitions(name: str, module: ModuleType, start: str = "", end: str = "") -> str:
    """List a module's layouts and enum values, without the names, which may change freely.

    In a module with several formats, `start` is the first name of this one and `end` of the next.
    """
    names, items = [*vars(module)], [*vars(module).values()]
    items = items[names.index(start) if start else 0 : names.index(end) if end else None]
    items += [item for table in items if isinstance(table, dict) for item in table.values()]
    layouts = {item.format for item in items if isinstance(item, Struct)}
    enums = {
        _numbers(item)
        for item in items
        if isinstance(item, type) and issubclass(item, Enum) and item.__module__ == module.__name__
    }
    return " ".join((f"{name} defines:", *filter(None, sorted(layouts)), *sorted(enums)))


def _reload_report() -> bytes:
    running = settings(1, 3)
    crypto = KnetSettings(cipher="aes256", hash="sha256", secret=bytes(128))
    running = replace(running, transport=replace(running.transport, knet=crypto))
    changes = Changes(running, (Change("totem.token", "1", "2"),), (Change("totem.x", "", "3"),))
    report = make_report(TWO, 5, ConfigurationRead(1, changes, unknown=("totem.y",)), (ONE,))
    report.body["release"] = RELEASE.release
    return reload.encode_report(report)


def _fingerprints() -> Iterator[str]:
    """Yield the fingerprint with each setting changed in turn, by the name that enters it."""
    base = replace(
        settings(1, 3), ring=RingSettings(), failover=Failover(), quorum=QuorumSettings()
    )
    yield f"fingerprint: {fingerprint(base)}"
    for section, names in FINGERPRINTED.items():
        for name in names:
            changed = replace(base, **{section: replace(getattr(base, section), **{name: 12_345})})
            yield f"fingerprint with {section}.{name}: {fingerprint(changed)}"


def _ring_messages() -> dict[str, bytes]:
    hello = extension.Hello(RING, extension.SettingsFingerprints(5, 6, 7), RELEASE)
    command = keyring.KeyCommand(keyring.KeyAction.USE, KID)
    state = keyring.KeyState(9, KID, b"next", b"prev", (b"gone",))
    return {
        "hello": extension.encode_hello(hello),
        "batch": extension.encode_batch(b"group", 77, stream.encode_batch([b"a", b"bc"])),
        "held": extension.encode_held([b"a", b"bc"]),
        "key command": extension.encode_keyring(keyring.encode_key_command(command)),
        "key state": keyring.encode_key_state(state),
        "reload proposal": extension.encode_reload(reload.encode_proposal(5)),
        "reload report": _reload_report(),
        "refusal": encode_join(make_refusal(Refusal(ONE, [THREE]), TWO, RING.seq)),
        "relayed refusal": encode_join(make_relay(TWO, ONE, THREE, RING.seq)),
    }


def _transport_packets() -> dict[str, bytes]:
    head = ust.Header(ust.PacketType.HELLO, 0, 3, TWO, 4, 5)
    payload = ust.Payload(b"b" * 16, 1, 2, 3, 4)
    keys = derive(bytes(128), "cluster")
    clock = knet.encode_clock(3_000_000_007, b"once", RELEASE.levels)
    every_record: list[ust.Record] = [
        ust.Pad(2), ust.Key(1, b"k" * 32, 2, 3), ust.KeyAck(4), ust.NeedKey(5),
        ust.Rotate(True, KID, 9, 1, b"chunk"), ust.Ping(1, 6), ust.Pong(1, 7),
        ust.Bye(), ust.Corrupted(8), ust.Peers(((b"\xc0\0\2\1", 5405),)),
        ust.Control(1, b"control"),
    ]  # fmt: skip
    return {
        "ust hello": ust.encode_hello(head, ONE, b"noise", RELEASE),
        "ust answer": ust.encode_answer(head, ONE, 6, b"noise"),
        "ust cookie": ust.encode_cookie(head, b"n" * 12, b"s" * 32),
        "ust payload": ust.encode_payload(payload, ust.KeyGrant(5, b"k" * 32, 6)),
        "ust group header": ust.encode_group_header(1, 3, TWO, 4, 5),
        "ust records": ust.encode_records(every_record),
        "ust keys": keys.kid + keys.psk + keys.mac1 + keys.cookie + group_key(bytes(32), 1, 2),
        "knet clock": clock,
        "knet control": knet.encode_packet(knet.Control(TWO, 1, clock, b"mine", 3, 4, b"control")),
    }


def _control_messages() -> dict[str, bytes]:
    report = health.Report({ONE: health.Entry(health.Verdict.SLOW, True)}, 5, 6)
    cells = [exchange.Cell(1, 2, True, False, True, 3, 4, 5)]
    row = exchange.encode_row(1, exchange.Request(2), 3, exchange.Summary(4, 5, 6, 7), cells)
    incident = Incident(1, Subject("loss", 2, 3), 4 * MS, 5 * MS, 6 * MS, 7, 8, "detail", 9)
    ongoing = replace(incident, subject=Subject("pause", 2, None), end=None)
    return {
        "health report": health.encode_report(health.Envelope(TWO, 3, 4, report)),
        "diagnosis request": exchange.encode_request(1, Nanos(2)),
        "diagnosis row": b"".join(row),
        "diagnosis incidents": b"".join(exchange.encode_incidents(1, [incident], Nanos(20 * MS))),
        "diagnosis ongoing": b"".join(exchange.encode_incidents(1, [ongoing], Nanos(20 * MS))),
        "nodelist check kinds": nodelist_check._MEMBERS + nodelist_check._UNLISTED,
    }


def describe_ring_protocol() -> Iterator[str]:
    yield from _hex(_ring_messages() | _transport_packets() | _control_messages())
    yield from _fingerprints()
    kinds = (str(value) for name, value in vars(extension).items() if name.startswith("KIND_"))
    yield f"extension kinds: {','.join(kinds)}"
    modules = {
        "extension": extension, "keyring": keyring, "reload": reload, "health": health,
        "diagnosis": exchange, "nodelist check": nodelist_check,
    }  # fmt: skip
    yield from (_definitions(name, module) for name, module in modules.items())
    yield _definitions("ust header", ust, end="MAC_BYTES")
    yield _definitions("ust handshake", ust, "MAC_BYTES", "_RECORD_HEAD")
    yield _definitions("ust records", ust, "_RECORD_HEAD", "_FRAGMENT_LAYOUT")
    yield _definitions("ust fragments", ust, "_FRAGMENT_LAYOUT")
    message = totem.Mcast(ONE, ONE, 5, 6, RING, 0, False, b"datagram")
    token = totem.Token(ONE, RING, 5, 7, 4, THREE, 8, 9, 0, [], TWO, [message, message])
    (part,) = totem.encode_slices(message, TWO)
    yield from _hex({"loaded token": totem.encode_token(token), "slice": part})
    yield f"slice bytes: {totem.SLICE_BYTES}"
    commit = totem.CommitToken(
        ONE, 2, RING, 0, 1, [ONE], [totem.CommitEntry(RING, 3, 4, 1)], TWO, 400
    )
    grant = totem.encode_lease(totem.Lease(totem.LeaseKind.GRANT, 1, 2, 3))
    yield from _hex({"commit token with leases": totem.encode_commit(commit), "lease": grant})
    term = f"{TERM_TICKS}/{TICKS_PER_TIMEOUT}"
    yield f"lease types: {_numbers(totem.LeaseKind)}; term in ticks: {term}"
    yield f"topics: {_numbers(each for each in Topic if each not in TOPIC_LEVELS)}"
    yield _definitions("relay", stream, "RELAY_OFFER")
    relay_types = stream.DATAGRAM_KIND, stream.RELAY_DATA, stream.RELAY_POLL, stream.RELAY_CREDIT
    yield f"relay types: {stream.RELAY_OFFER!r} {' '.join(map(str, relay_types))}"
    vote = health.Report(store_quorum=2, is_store_guest=True)
    yield f"health report: {health.encode_report(health.Envelope(ONE, 2, 3, vote)).hex()}"
    yield f"token bytes: {TOKEN_BYTES_MAX}"


def describe_stream_protocol() -> Iterator[str]:
    member, payloads = stream.Member(TWO, Pid(3), 4), stream.encode_batch([b"a", b"bc"])
    samples = {
        "hello": stream.encode_hello(RELEASE),
        "join": stream.encode_join(b"group", rings=True),
        "leave": stream.encode_leave(),
        "send": stream.encode_send(payloads, safe=True),
        "query": stream.encode_query(1, 2, stream.WITH_DIAGNOSIS),
        "keyring": stream.encode_keyring(1, 2, KID, force=True, timeout_ms=3),
        "welcome": stream.encode_welcome(1, 3, RING, 4),
        "incompatible": stream.encode_incompatible(RELEASE),
        "reply": stream.encode_reply(2, 3),
        "view": stream.encode_view([member] * 3, [member] * 2, [member], quorate=True),
        "ring": stream.encode_ring(RING, [1, 2]),
        "batch": stream.encode_batch_frame(1, 2, payloads, stream.BATCH_TRANSITIONAL),
        "answer": stream.encode_answer(1, b"body", 2),
        "progress": stream.encode_progress(1, b"body"),
    }
    yield from _hex(samples)
    yield _definitions("stream", stream, end="RELAY_OFFER")


def describe_blackbox() -> Iterator[str]:
    start = dump.encode_header(dump.RingHeader(64, b"b" * 16, 1, 2, 3, 4, 5))
    line = dump.BlackboxRecord(1, 2, 3, 4, 5, 6, "function", text="text")
    yield from _hex(
        {
            "dump": dump.encode_dump(start + b"cells", dump.DIED, 1, 2),
            "event": dump.encode_record(1, 2, dump.BlackboxRecord(1, 2, 3, 4, 5)),
            "line": dump.encode_record(1, 2, line),
        }
    )
    yield _definitions("ring", dump, end="PREAMBLE_LAYOUT")
    yield f"{_definitions('dump', dump, 'PREAMBLE_LAYOUT')} {dump.CRC_LAYOUT.format}"


def list_status_keys() -> Iterator[str]:
    """Yield the path of each key of the status document, and the name of each metric."""

    def walk(hint: object, path: str) -> Iterator[str]:
        if is_typeddict(hint):
            for key, child in get_type_hints(hint).items():
                yield f"{path}.{key}"
                yield from walk(child, f"{path}.{key}")
        for argument in get_args(hint):
            yield from walk(argument, path)

    yield from walk(status.Status, "status")
    yield from (family.name for family in FAMILIES)


def list_events() -> Iterator[str]:
    """Yield the log events, whose numbers are stored in blackbox dumps."""
    return (f"{event.value} {event.name}" for event in LogEvent)


def describe_ring_level_5() -> Iterator[str]:
    """Yield what level 5 adds to level 4."""
    yield f"topics: {_numbers(topic for topic, level in TOPIC_LEVELS.items() if level == 5)}"
    crypto = PacketCrypto("aes256", "sha256", bytes(range(256)))
    yield f"fingerprint of stored settings: {stored_crypto.fingerprint(crypto).hex()}"
    token = totem.Token(ONE, RING, 5, 7, 4, THREE, 8, 9, 0, [], TWO)
    samples = {
        "moving token": totem.encode_token(replace(token, keeps_moving=True)),
        "recall": totem.encode_token(replace(token, recall_hops=6)),
        "loan request": totem.encode_loan_request(totem.LoanRequest(RING, ONE, THREE)),
        "loan": totem.encode_loan(totem.Loan(RING, ONE, 4, 5, 6, THREE)),
    }
    yield from _hex(samples)
    loss = Incident(1, Subject("loss", 2, 3), 4 * MS, 7 * MS, None, 2, 8, "detail", 9)
    change = RingChange((1, 2), (2,), (3, 4), (4,))
    recalled = [
        memories.Memory(5, 6, replace(loss, earlier=((4 * MS, 5 * MS),))),
        memories.Memory(5, 6, Incident(1, Subject("ring"), MS, MS, MS, ring=change)),
    ]
    (message,) = memories.encode_memories(bytes([memories.MESSAGE_TYPE]), recalled, Nanos(20 * MS))
    yield from _hex({"diagnosis uptime": memories.encode_uptime(SECOND), "memories": message})


Describe = Callable[[], Iterator[str]]
LAYOUTS: dict[str, Describe] = {
    "ring-level-4.txt": describe_ring_protocol,
    "ring-level-5.txt": describe_ring_level_5,
    f"stream-level-{stream.STREAM_LEVELS.high}.txt": describe_stream_protocol,
    f"blackbox-{dump.VERSION}-dump-{dump.VERSION}.txt": describe_blackbox,
}
"""The formats that must not change at all, by the file that records them."""
EXTENSIBLE: dict[str, Describe] = {
    f"status-level-{stream.STREAM_LEVELS.high}.txt": list_status_keys,
    f"blackbox-{dump.VERSION}-events.txt": list_events,
}
"""The formats that may gain entries within a level."""


def _join(lines: Iterable[str]) -> bytes:
    return "".join(f"{line}\n" for line in lines).encode()


def append_new_entries() -> None:
    for name, describe in EXTENSIBLE.items():
        path = GOLDEN / name
        known = path.read_text().splitlines() if path.exists() else []
        path.write_bytes(_join([*known, *(line for line in describe() if line not in known)]))


def main() -> None:
    golden.record({GOLDEN / name: _join(describe()) for name, describe in LAYOUTS.items()})
    append_new_entries()


if __name__ == "__main__":
    main()
