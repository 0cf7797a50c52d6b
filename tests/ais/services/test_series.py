"""Tests that a run of requests is equivalent to the individual requests."""

from random import Random
from typing import Any

import pytest

from tests.ais.services.cluster import START_TIME, restored
from tests.ais.services.samples import mutated
from unisono._base.errors import CsError, WireError
from unisono._base.ids import SECOND
from unisono.ais.limits import AIS_EVENT_BYTES_MAX, AIS_REQUESTS_PER_CONNECTION_MAX
from unisono.ais.services.state import FAULT, State
from unisono.ais.wire.ckpt import (
    CheckpointAttributes,
    CreateSection,
    OpenCheckpoint,
    Overwrite,
    Part,
    TrackSections,
    Write,
)
from unisono.ais.wire.evt import Filter, FilterKind, OpenChannel, Publish, Published, Subscribe
from unisono.ais.wire.messages import (
    Operation,
    OperationType,
    decode_message,
    encode_message,
    encode_operation,
    encode_published,
)
from unisono.ais.wire.objects import (
    LIMITS,
    ConnectionId,
    Entry,
    GetLimits,
    Limit,
    Notification,
    Principal,
    Quota,
    Replies,
    Reply,
    Response,
    Settings,
)
from unisono.ais.wire.records import encode
from unisono.ais.wire.series import decode_run, encode_run, split_run

HERE = ConnectionId(1, 5, 1)
EVERYTHING = (Filter(FilterKind.PASS_ALL),)
SMALL_LIMITS = tuple(
    {Quota.RETAINED_EVENTS: Limit(5, 9), Quota.BYTES: Limit(2000, 9000)}.get(quota, limit)
    for quota, limit in zip(Quota, LIMITS, strict=True)
)


def apply(state: State, kind: OperationType, body: bytes, sequence: int = 0) -> list[Any]:
    """Apply an operation and return its outputs, with one `Reply` per request."""
    state.apply(encode_operation(Operation(kind, HERE, START_TIME, sequence, 0, body)))
    assert not state.faults
    outputs: list[Any] = []
    for output in state.drain():
        if isinstance(output, Replies):
            outputs += [
                Reply(output.connection, number, response)
                for number, response in enumerate(output.responses, output.sequence)
            ]
        else:
            outputs.append(output)
    return outputs


def ask(state: State, request: Any, sequence: int) -> Any:
    replies = apply(state, OperationType.REQUEST, encode_message(request), sequence)
    return decode_message(replies[-1].response.body)


def create_state() -> tuple[State, list[int]]:
    """Return a state whose client tracks a checkpoint and a channel, and their handles."""
    state = State()
    apply(state, OperationType.SETTINGS, encode(Settings(version=1, limits=SMALL_LIMITS)))
    apply(state, OperationType.CONNECT, encode(Principal(1, 1001, 1001)))
    attributes = CheckpointAttributes(1, 300, 0, 3, 100, 10)
    table = ask(state, OpenCheckpoint(b"x", 7, attributes), 1).handle
    channel = ask(state, OpenChannel(b"x", 7), 2).handle
    reader = ask(state, OpenCheckpoint(b"x", 3), 3).handle
    for number, request in enumerate(
        (
            Subscribe(channel, 1, EVERYTHING), TrackSections(reader, True),
            *(CreateSection(table, name) for name in (b"a", b"b", b"c")),
        ), 4,
    ):  # fmt: skip
        ask(state, request, number)
    return state, [table, channel]


def random_message(random: Random, table: int, channel: int) -> bytes:
    handle = random.choice([table] * 9 + [channel, 7])
    data = bytes(random.choice((0, 1, 50, 90, 101)))
    event = Publish(handle + channel - table, (random.choice((b"p", b"p", b"q")),), data)
    requests = [
        *[Overwrite(handle, random.choice((b"a", b"b", b"c", b"c", b"a", b"no")), data)] * 4,
        *[event] * 4,
        event._replace(retention=SECOND),
        event._replace(audience=(Entry(0, everybody=True),), claim=b"me"),
        event._replace(priority=9),
        Write(handle, (Part(b"a", 3, b"x"),)),
        GetLimits(),
    ]
    message = encode_message(random.choice(requests))
    return mutated(message, random) if random.random() < 0.1 else message


@pytest.mark.parametrize("seeds", [range(25)])
def test_run_is_equivalent_to_individual_requests(seeds: range) -> None:
    for seed in seeds:
        random = Random(seed)
        together, handles = create_state()
        alone = restored(together)
        message, messages = b"", []
        for _ in range(random.choice((1, 5, 30))):
            if not message or random.random() < 0.5:
                message = random_message(random, *handles)
            messages.append(message)
        outputs = apply(together, OperationType.REQUESTS, encode_run(messages), 9)
        expected = [
            item
            for number, message in enumerate(messages, 9)
            for item in apply(alone, OperationType.REQUEST, message, number)
        ]
        for kind in (Reply, Notification):
            assert [item for item in outputs if isinstance(item, kind)] == [
                item for item in expected if isinstance(item, kind)
            ]
        assert list(together.snapshot()) == list(alone.snapshot())
        used = together.context.used
        assert used == alone.context.used == restored(together).context.used


def test_run_encoding_round_trips_and_is_compact() -> None:
    alike = [Publish(5, (b"topic",), b"%d" % number * 9, claim=b"me") for number in range(50)]
    writes = [Overwrite(5, b"%d" % number, b"data") for number in range(50)]
    messages = [encode_message(item) for item in (*alike, *writes, GetLimits())]
    body = encode_run(messages)
    found = list(decode_run(body))
    assert [item.messages for item in found] == [50, 50, 1]
    assert list(split_run(body)) == messages
    assert list(found[0].split(48)) == messages[48:50]
    assert body.count(b"me") == 1, "the common fields are sent once"
    assert len(body) < 0.8 * sum(map(len, messages))


def test_corrupt_run_raises_only_wire_error() -> None:
    messages = [encode_message(Overwrite(5, b"%d" % number, b"data")) for number in range(5)]
    body, random = encode_run(messages), Random(1)
    for end in range(1, len(body)):
        with pytest.raises(WireError):
            list(decode_run(body[:end]))
    for _ in range(500):
        try:
            for series in decode_run(mutated(body, random)):
                assert len(list(series.split())) == series.messages
        except WireError:
            pass


def test_published_fast_path_matches_generic_encoding() -> None:
    expected = [Response(CsError.OK, body=encode_message(Published(at))) for at in (7, 8)]
    assert encode_published(range(7, 9)) == expected


def test_failed_request_does_not_abort_its_run() -> None:
    state, (_, channel) = create_state()
    sizes = [0, AIS_EVENT_BYTES_MAX + 1, *[0] * AIS_REQUESTS_PER_CONNECTION_MAX]
    messages = [encode_message(Publish(channel, (b"p",), bytes(size))) for size in sizes]
    outputs = apply(state, OperationType.REQUESTS, encode_run(messages), 9)
    codes = [item.response.code for item in outputs if isinstance(item, Reply)]
    free = AIS_REQUESTS_PER_CONNECTION_MAX - 8
    full = len(sizes) - free
    assert (
        codes
        == [CsError.OK, CsError.TOO_BIG] + [CsError.OK] * (free - 2) + [CsError.TRY_AGAIN] * full
    )


def test_internal_error_fails_whole_series(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    state, (_, channel) = create_state()
    monkeypatch.setattr(state.context, "new_ids", None)
    body = encode_run([encode_message(Publish(channel, (b"p",)))] * 3)
    state.apply(encode_operation(Operation(OperationType.REQUESTS, HERE, START_TIME, 9, 0, body)))
    (replies,) = state.drain()
    assert replies == Replies(HERE, 9, [Response(CsError.LIBRARY, FAULT)] * 3)
    assert len(state.faults) == 1
