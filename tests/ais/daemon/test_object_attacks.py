"""Attacks that start from legitimate access to the attacker's own or shared objects.

Unlike in `test_attacks.py`, the attacker is let in and then tries to escalate, from the victim's
node and from another one.
"""

import asyncio
from collections.abc import AsyncIterator
from random import Random
from typing import Any

import pytest

from tests.ais.daemon.serving import RawClient, Services
from tests.ais.services.samples import mutated, sample
from tests.support.cases import fuzzed
from unisono._base.errors import CsError
from unisono.ais.daemon import service
from unisono.ais.limits import AIS_AUDIT_LINES_MAX, AIS_HANDLES_PER_CONNECTION_MAX
from unisono.ais.wire import ckpt, evt, lck, msg
from unisono.ais.wire.ckpt import CheckpointAttributes, OpenCheckpoint, Overwrite, Part, Range, Read
from unisono.ais.wire.messages import MESSAGES, encode_message
from unisono.ais.wire.objects import (
    ALL_RIGHTS,
    END,
    EVERYBODY_SENDS,
    Closed,
    Done,
    Entry,
    GetLimits,
    Kind,
    Right,
    SetPolicy,
)
from unisono.ais.wire.stream import FrameKind, encode_frame

pytestmark = pytest.mark.root
ANN, BOB = 1001, 1002
ATTRIBUTES = CheckpointAttributes(1, 1000, END, 1, 1000, 0)
QUEUE = msg.QueueAttributes((1000,) * 4, retention=END)
OWNER = Entry(ALL_RIGHTS, is_owner=True)
EVERYBODY = Entry(0, everybody=True)
EVERYTHING = (evt.Filter(evt.FilterKind.PASS_ALL),)
SECOND = 1_000_000_000


class Participants:
    """Ann on node 1, and Bob on both nodes."""

    def __init__(self, services: Services, ann: RawClient, bobs: list[RawClient]) -> None:
        self.services = services
        self.ann = ann
        self.bobs = bobs


@pytest.fixture
async def participants(pair: Services) -> AsyncIterator[Participants]:
    await pair.start(1, 2, sections="namespace {\n prefix: secret/\n hidden: yes\n}")
    ann = await pair.connect_as(1, ANN)
    handle = (await ann.ask(OpenCheckpoint(b"hers", 7, ATTRIBUTES))).handle
    await ann.ask(Overwrite(handle, b"", b"data"))
    yield Participants(pair, ann, [await pair.connect_as(node, BOB) for node in (1, 2)])
    assert (await ann.ask(Read(handle, (Range(b""),)))).data == (b"data",)
    assert not ann.goodbye
    await pair.agree()


async def ask_raw(client: RawClient, message: bytes) -> CsError:
    """Send raw request bytes and return the response code."""
    sequence = await client.begin_raw(message)
    await client.until(lambda: sequence in client.responses)
    return CsError(client.responses.pop(sequence).code)


async def test_malformed_or_out_of_range_requests_are_rejected(participants: Participants) -> None:
    """Covers AT-06, 10, 18 and 25."""
    for number, bob in enumerate(participants.bobs):
        own = (await bob.ask(OpenCheckpoint(b"his%d" % number, 7, ATTRIBUTES))).handle
        channel = (await bob.ask(evt.OpenChannel(b"his%d" % number, 7))).handle
        subscribe = encode_message(evt.Subscribe(channel, 1, EVERYTHING))
        for request in (
            ckpt.Write(own, (Part(b"", -1, b"x"),)),
            OpenCheckpoint(b"", 7, ATTRIBUTES),
            OpenCheckpoint(bytes(5), 7, ATTRIBUTES),
            OpenCheckpoint(b"x" * 257, 7, ATTRIBUTES),
            msg.Send(b"hers", priority=4),
        ):
            assert await bob.ask(request) == CsError.INVALID_PARAM, request
        for offset in (1_000, END):
            assert (
                await bob.ask(ckpt.Write(own, (Part(b"", offset, b"x"),))) == CsError.NO_RESOURCES
            )
        for wrong in (subscribe[:-1], subscribe + b"x", subscribe[:2], b"\xff\xff"):
            assert await ask_raw(bob, wrong) == CsError.INVALID_PARAM
        assert await bob.ask(msg.Send(b"nobody's")) == CsError.NOT_EXIST


async def test_object_names_cannot_forge_audit_lines(
    participants: Participants,
) -> None:
    """Covers AT-10."""
    name = b"x\nais-audit ver=1 seq=9 res=allow uid=0 \xff"
    assert (await participants.bobs[0].ask(OpenCheckpoint(name, 7, ATTRIBUTES))).handle
    await participants.services.until(
        lambda: participants.services.audit("op=create", f"uid={BOB}")
    )
    lines = participants.services.audit("op=create", f"uid={BOB}")
    assert not any("\n" in line or " uid=0" in line for line in lines)


async def test_hidden_names_look_nonexistent(participants: Participants) -> None:
    """Covers AT-09."""
    assert (await participants.ann.ask(OpenCheckpoint(b"secret/there", 7, ATTRIBUTES))).handle
    for bob in participants.bobs:
        responses = []
        for name in (b"secret/there", b"secret/where"):
            sequence = await bob.begin(OpenCheckpoint(name, 1))
            await bob.until(lambda sequence=sequence, bob=bob: sequence in bob.responses)
            response = bob.responses[sequence]
            responses.append((response.code, response.reason.replace(name, b"")))
        assert responses == [(CsError.NOT_EXIST, b"checkpoint '' does not exist")] * 2


async def test_narrowed_policy_stops_event_delivery(participants: Participants) -> None:
    """Covers AT-15."""
    ann = participants.ann
    shared = (OWNER, Entry(Right.OPEN | Right.RECEIVE, everybody=True))
    channel = (await ann.ask(evt.OpenChannel(b"news", 7, shared))).handle
    handles = []
    for bob in participants.bobs:
        handles.append((await bob.ask(evt.OpenChannel(b"news", 2, expect=(EVERYBODY,)))).handle)
        await bob.ask(evt.Subscribe(handles[-1], 1, EVERYTHING, (EVERYBODY,)))
    await ann.ask(evt.Publish(channel, (b"p",), b"for all"))
    assert await ann.ask(SetPolicy(Kind.CHANNEL, b"news", (OWNER,))) == Done()
    await ann.ask(evt.Publish(channel, (b"p",), b"secret", retention=END // 4))
    for bob, handle in zip(participants.bobs, handles, strict=True):
        await bob.until(
            lambda bob=bob: any(isinstance(notice, Closed) for notice in bob.notifications)
        )
        assert await bob.ask(evt.Subscribe(handle, 2, EVERYTHING)) == CsError.BAD_HANDLE
        assert await bob.ask(evt.OpenChannel(b"news", 2, expect=(EVERYBODY,))) == CsError.ACCESS
        events = [
            notice.event.data
            for notice in bob.notifications
            if isinstance(notice, evt.EventDelivered)
        ]
        assert b"secret" not in events


async def test_only_publisher_can_clear_retained_event(
    participants: Participants,
) -> None:
    """Covers AT-16 and 19."""
    ann = participants.ann
    shared = (OWNER, Entry(Right.OPEN | Right.RECEIVE | Right.SEND, everybody=True))
    channel = (await ann.ask(evt.OpenChannel(b"news", 7, shared))).handle
    ident = (await ann.ask(evt.Publish(channel, (b"p",), b"hers", retention=1_000 * SECOND))).event
    for bob in participants.bobs:
        handle = (await bob.ask(evt.OpenChannel(b"news", 3, expect=(EVERYBODY,)))).handle
        assert await bob.ask(evt.ClearRetention(handle, ident)) == CsError.ACCESS
        assert await bob.ask(evt.ClearRetention(handle, ident + 1)) == CsError.NOT_EXIST
    greedy = participants.bobs[0]
    for _ in range(AIS_HANDLES_PER_CONNECTION_MAX // 100 + 1):
        numbers = [
            await greedy.begin(evt.OpenChannel(b"news", 2, expect=(EVERYBODY,))) for _ in range(100)
        ]
        await greedy.until(lambda numbers=numbers: numbers[-1] in greedy.responses)
        await greedy.send(encode_frame(FrameKind.CONFIRMED, sequence=greedy.sequence))
    codes = [response.code for response in greedy.responses.values()]
    assert set(codes) == {CsError.OK, CsError.NO_RESOURCES}
    assert codes.count(CsError.OK) < AIS_HANDLES_PER_CONNECTION_MAX
    await ann.ask(evt.Subscribe(channel, 1, EVERYTHING))
    await ann.until(lambda: ann.notifications)
    assert ann.notifications[0].event.data == b"hers"


async def test_duplicate_or_foreign_reply_is_rejected(
    participants: Participants,
) -> None:
    """Covers AT-22 and 23."""
    ann, (bob, other) = participants.ann, participants.bobs
    queue = (await bob.ask(msg.OpenQueue(b"jobs", 1, QUEUE, EVERYBODY_SENDS))).handle
    question = await ann.begin(msg.Send(b"jobs", b"who?", reply_bytes_max=10, expect=(EVERYBODY,)))
    received = await bob.ask(msg.Get(queue))
    assert (received.sender.uid, received.data) == (ANN, b"who?")
    assert await other.ask(msg.Reply(received.ident, b"me")) == CsError.NOT_EXIST
    assert await bob.ask(msg.Reply(received.ident, b"bob")) == Done()
    assert await bob.ask(msg.Reply(received.ident, b"ann")) == CsError.NOT_EXIST
    await ann.until(lambda: question in ann.responses)
    assert ann.responses[question].body.endswith(b"bob")


async def test_denial_hidden_in_flood_is_still_audited(
    pair: Services, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Covers AT-45."""
    monkeypatch.setattr(service, "LOG_WINDOW_SECONDS", 3_600)  # no flush during the flood
    await pair.start(1, 2)
    ann, bob = await pair.connect_as(1, ANN), await pair.connect_as(2, BOB)
    names: list[Any] = [b"dull", b"secret"]
    for name in names:
        await ann.ask(OpenCheckpoint(name, 7, ATTRIBUTES))
    for _ in range(2 * AIS_AUDIT_LINES_MAX):
        await bob.begin(OpenCheckpoint(b"dull", 1))
    assert await bob.ask(OpenCheckpoint(b"secret", 1)) == CsError.ACCESS
    monkeypatch.setattr(service, "LOG_WINDOW_SECONDS", 0.01)
    flush_task = asyncio.create_task(pair.services[2]._end_log_windows())
    await pair.until(lambda: pair.audit("res=deny", f"uid={BOB}", "obj=secret"))
    flush_task.cancel()
    (line,) = pair.audit("res=deny", f"uid={BOB}", "obj=secret")
    assert "suppressed=0" not in line.split()
    await pair.agree()


async def send_random_requests(services: Services, node: int, seed: int, count: int) -> int:
    """Send random, mutated requests as Bob, and return the number of connections used."""
    random = Random(seed)
    connections = 0
    while count > 0:
        bob = await services.connect_as(node, BOB)
        connections += 1
        for _ in range(min(count, 200)):
            kind = random.choice(list(MESSAGES.values()))
            request = sample(
                kind,
                random,
                name=(b"hers", b"his"),
                handle=(1_001, 1_002, 1_010),
                policy=((),),
                kind=(Kind.CHECKPOINT,),
            )
            message = encode_message(request)  # intact ones get as far as the access checks
            await bob.begin_raw(mutated(message, random) if count % 2 else message)
            await asyncio.sleep(0)  # let other clients run
            count -= 1
        await bob.ask(GetLimits())
        bob.close()
    return connections


@pytest.mark.parametrize("count", [400, pytest.param(20_000, marks=pytest.mark.slow)])
async def test_victim_is_unaffected_by_random_requests(
    participants: Participants, count: int
) -> None:
    """Covers AT-50, with attackers on both nodes concurrently."""
    ann, services = participants.ann, participants.services
    lock = (await ann.ask(lck.OpenResource(b"hers", True))).handle
    table = (await ann.ask(OpenCheckpoint(b"count", 7, ATTRIBUTES))).handle
    attacks = [
        asyncio.create_task(send_random_requests(services, node, seed, count))
        for node, seed in zip((1, 2), fuzzed([1, 2]), strict=False)
    ]
    steps = 0
    while not all(attack.done() for attack in attacks):
        locked = await ann.ask(lck.Lock(lock, lck.LockMode.EXCLUSIVE))
        (value,) = (await ann.ask(Read(table, (Range(b""),)))).data
        assert int(value or b"0") == steps
        steps += 1
        assert await ann.ask(Overwrite(table, b"", b"%d" % steps)) == Done()
        assert await ann.ask(lck.Unlock(locked.lock)) == Done()
        await ann.send(encode_frame(FrameKind.CONFIRMED, sequence=ann.sequence))
    assert [await attack for attack in attacks] == [count // 200] * 2
    assert steps
    assert services.audit("res=deny", f"uid={BOB}")
