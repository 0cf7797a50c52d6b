"""Tests for the node core's back-pressure and effect ordering, using stubs."""

from random import Random
from typing import Any, NamedTuple

from tests.support.cases import fuzzed, in_one_test
from unisono._base.ids import MS, ClientId, Credentials, Nanos, NodeId, Pid, RingId, RingSeq, Seq
from unisono._base.log_events import Log, LogEvent
from unisono.engine.core import NodeCore
from unisono.engine.ipc_interface import (
    ClientBehind,
    ClientConnected,
    HoldClient,
    Notify,
    PauseClients,
    ReadersBehind,
    ReleaseClient,
    ResumeClients,
    ResumeControlClients,
    Service,
)
from unisono.engine.ring_interface import (
    Delivered,
    Leave,
    Multicast,
    SendAll,
    SubmitResult,
    SyncFinished,
)
from unisono.engine.services.readers import Bounds, Reader

CLIENT = ClientId(1)
RING = RingId(NodeId(1), RingSeq(4))
BOUNDS = Bounds(
    slow_bytes=100, paced_bytes=1_000, all_bytes=4_000, progress_bytes=1, queued_bytes=1_000
)


class Unread(NamedTuple):
    """A client's output queue, with its unread and read byte counts."""

    client: ClientId
    output_bytes: int
    taken_bytes: int = 0


class Ring:
    """A stub ring that records requests and returns the effects that the test sets."""

    def __init__(self) -> None:
        self.queue_level = 0.0
        self.is_full = False
        self.taken: list[Any] = []
        self.effects: list[Any] = []

    def has_room(self, payload_bytes: int) -> bool:
        return not self.is_full

    def receive(self, datagram: Any, source: Any, now: Nanos) -> None: ...

    def submit(self, request: Any, now: Nanos) -> SubmitResult:
        if isinstance(request, Multicast) and self.is_full:
            return SubmitResult.FULL
        self.taken.append(request)
        return SubmitResult.ACCEPTED

    def has_lease(self, now: Nanos, *, had_lease: bool | None) -> bool | None:
        return True

    def try_submit_all(self, group: bytes, payloads: Any, now: Nanos) -> bool:
        if not self.is_full:
            self.taken += payloads
        return not self.is_full

    def try_send(self, group: bytes, payload: Any, now: Nanos) -> None: ...
    def expire(self, now: Nanos) -> None: ...
    def deadline(self) -> None: ...

    def try_drain_all(self, now: Nanos) -> list[Any] | None:
        return None

    def drain(self, now: Nanos | None = None) -> list[Any]:
        effects, self.effects = self.effects, []
        return effects


class Services:
    """Stub services that notify one client of deliveries and turn requests into multicasts."""

    def __init__(self) -> None:
        self.accepting = self.agreed = True
        self.behind: list[frozenset[ClientId]] = []
        self.effects: list[Any] = []

    def reader(self, client: ClientId) -> Reader:
        return Reader(NodeId(1), Pid(7), b"g")

    def receive(self, messages: list[Delivered], now: Nanos) -> None:
        self.effects += [Notify(CLIENT, [message.payload]) for message in messages]

    def install(self, change: Any, now: Nanos) -> None: ...

    def encode_run(self, client: ClientId, messages: Any) -> list[bytes]:
        return list(map(bytes, messages))

    def submit(self, request: ClientConnected | ReadersBehind, now: Nanos) -> None:
        if isinstance(request, ReadersBehind):
            self.behind.append(request.clients)
            return
        self.effects.append(Multicast(b"g", bytes([request.client])))

    def expire(self, now: Nanos) -> None: ...
    def deadline(self) -> None: ...

    def drain(self) -> list[Any]:
        effects, self.effects = self.effects, []
        return effects


def submit_request(core: NodeCore, number: int) -> bool:
    """Submit a request that results in a multicast of `number`."""
    credentials = Credentials(Pid(1), 0, 0)
    return core.submit(ClientConnected(ClientId(number), Service.STREAM, credentials), Nanos(0))


def run_once(core: NodeCore) -> list[Any]:
    """Run the core's timers and return its effects."""
    core.expire(Nanos(0))
    return core.drain(Nanos(0))


class FastRing(Ring):
    """A stub ring whose lease can be lost, and which may offer all its effects at once."""

    def __init__(self, *, is_fast: bool) -> None:
        super().__init__()
        self.is_fast = is_fast
        self.lease: bool | None = True
        self.fast_drains = 0

    def has_lease(self, now: Nanos, *, had_lease: bool | None) -> bool | None:
        return self.lease

    def try_drain_all(self, now: Nanos) -> list[Any] | None:
        if not (self.is_fast and self.lease):
            return None
        self.fast_drains += 1
        return self.drain(now)


class AnsweringServices(Services):
    """Stub services that multicast an answer to some deliveries."""

    def receive(self, messages: list[Delivered], now: Nanos) -> None:
        for message in messages:
            super().receive([message], now)
            if message.payload == b"question":
                self.effects.append(Multicast(b"g", b"answer"))

    def submit(self, request: Any, now: Nanos) -> None:
        self.effects.append(request)


def run_random_steps(ring: FastRing, seed: int) -> list[Any]:
    """Return the effects and the ring's requests after each of a series of random inputs."""
    random, services, history = Random(seed), AnsweringServices(), []
    core = NodeCore(ring, services, bounds=BOUNDS)
    for _ in range(500):
        ring.lease = random.choices((True, False, None), (20, 1, 1))[0]
        ring.queue_level = random.choices((0.0, 0.7, 0.8), (20, 2, 1))[0]
        if ring.queue_level == 0.8:  # only the daemon's own messages fill the queue this far
            core.submit(Multicast(b"g", b"own"), Nanos(0))
        ring.is_full = random.random() < 0.2
        services.accepting, services.agreed = random.random() < 0.95, random.random() < 0.9
        for text in random.choices((b"text", b"question", b""), k=random.randrange(3)):
            message = Delivered(NodeId(1), b"g", memoryview(text), RING, Seq(1))
            ring.effects.append(message if text else SendAll([b"datagram"]))
        if random.random() < 0.2:
            core.submit(Multicast(b"g", bytes(600), client=CLIENT), Nanos(0))
        core.receive(b"", None, Nanos(0))
        history.append((core.drain(Nanos(0)), ring.taken, core.deadline()))
        ring.taken = []
    return history


@in_one_test("seed", fuzzed(range(3)))
def test_draining_at_once_matches_draining_in_rounds(seed: int) -> None:
    fast, general = FastRing(is_fast=True), FastRing(is_fast=False)
    assert run_random_steps(fast, seed) == run_random_steps(general, seed)
    assert fast.fast_drains > 0


def test_local_delivery_precedes_sending() -> None:
    ring = Ring()
    core = NodeCore(ring, Services())
    delivered = Delivered(NodeId(1), b"g", memoryview(b"text"), RING, Seq(1))
    ring.effects = [delivered, SendAll([b"datagram"])]
    kinds = [type(effect) for effect in run_once(core)]
    assert kinds.index(Notify) < kinds.index(SendAll)


def test_refused_messages_pause_clients_and_keep_their_order() -> None:
    ring = Ring()
    core = NodeCore(ring, Services())
    assert ResumeClients() in run_once(core)
    ring.is_full = True
    assert submit_request(core, 1)
    assert PauseClients() in run_once(core)
    assert core.refused == 1
    assert not submit_request(core, 2)  # the driver must drain before submitting more
    run_once(core)
    ring.is_full = False
    assert ResumeClients() in run_once(core)
    assert [item.payload for item in ring.taken] == [b"\1", b"\2"]


def test_busy_ring_holds_only_the_flooding_client() -> None:
    ring = Ring()
    core = NodeCore(ring, Services(), bounds=BOUNDS)
    run_once(core)
    ring.queue_level = 0.5
    flood = [Multicast(b"g", bytes([number]) * 600, client=1) for number in range(3)]
    other, own = Multicast(b"g", b"other", client=2), Multicast(b"g", b"vote")
    for request in (*flood, other, own):
        core.submit(request, Nanos(0))
    assert run_once(core) == [HoldClient(CLIENT)]
    assert ring.taken == [own]
    ring.queue_level = 0
    assert run_once(core) == [ReleaseClient(CLIENT)]
    assert ring.taken == [own, flood[0], other, *flood[1:]]


def test_waiting_client_messages_are_not_sent_during_sync() -> None:
    ring, services = Ring(), Services()
    core = NodeCore(ring, services)
    first, second = (Multicast(b"g", text, client=1) for text in (b"1", b"2"))
    ring.queue_level = 0.5
    core.submit(first, Nanos(0))
    ring.queue_level, services.agreed = 0, False
    core.submit(second, Nanos(0))
    run_once(core)
    assert ring.taken == []
    services.agreed = True
    run_once(core)
    assert ring.taken == [first, second]


def test_queries_are_answered_during_sync() -> None:
    ring, services = Ring(), Services()
    services.accepting = services.agreed = False
    core = NodeCore(ring, services)
    assert ResumeControlClients() not in run_once(core), "queries need a first sync"
    services.accepting = services.agreed = True
    services.effects.append(SyncFinished(all_unisono=True, ring=RING))
    core.receive(b"", None, Nanos(0))
    assert ResumeClients() in run_once(core)
    services.accepting = services.agreed = False
    assert run_once(core)[-1] == ResumeControlClients()
    ring.is_full = True
    submit_request(core, 1)
    assert run_once(core) == [PauseClients()], "a refused message must pause queries too"
    ring.is_full = False
    assert run_once(core) == [ResumeControlClients()]
    services.accepting = services.agreed = True
    assert ResumeClients() in run_once(core)


def test_services_finish_before_ring_leaves() -> None:
    class LeavingServices(Services):
        def submit(self, request: Any, now: Nanos) -> None:
            self.effects += [Multicast(b"g", b"goodbye", client=1), request]

    ring = Ring()
    ring.queue_level = 0.5  # so that the message has to wait for its turn
    core = NodeCore(ring, LeavingServices())
    core.submit(Leave(), Nanos(0))
    assert ring.taken == []
    core.drain(Nanos(0))
    assert ring.taken == [Multicast(b"g", b"goodbye", client=1), Leave()]


def test_lagging_client_is_reported_promptly() -> None:
    ring, unread = Ring(), [Unread(CLIENT, 10)]
    services = Services()
    core = NodeCore(ring, services, queues=lambda: unread, bounds=BOUNDS)
    core.submit(ClientBehind(CLIENT), Nanos(0))
    core.expire(Nanos(0))  # small backlog, so the next poll is in a second
    assert not services.behind
    unread[0] = Unread(CLIENT, 500)
    core.submit(ClientBehind(CLIENT), Nanos(1 * MS))
    due = core.deadline()
    assert due is not None
    assert due <= 5 * MS
    core.expire(due)
    assert Log(LogEvent.CLIENT_BACKLOG_STARTED, 1, 7, "pid 7, group g") in core.drain(due)
    assert not ring.taken
    assert services.behind == [{CLIENT}]
    unread[0] = Unread(CLIENT, 0)
    due = core.deadline()
    assert due is not None
    core.expire(due)
    assert services.behind == [{CLIENT}, frozenset()]


def test_slow_client_is_handled_without_waiting_for_next_poll() -> None:
    unread, services = [Unread(CLIENT, 90)], Services()
    core = NodeCore(Ring(), services, queues=lambda: unread, bounds=BOUNDS)
    core.submit(ClientBehind(CLIENT), Nanos(0))
    core.expire(Nanos(0))
    unread[0] = Unread(CLIENT, 110)
    core.submit(ClientBehind(CLIENT, is_slow=True), Nanos(0))
    assert services.behind == [{CLIENT}]


def test_client_polling_is_rate_limited() -> None:
    polls = []

    def queues() -> list[Unread]:
        polls.append(1)
        return [Unread(CLIENT, 500)]

    core = NodeCore(Ring(), Services(), queues=queues, bounds=BOUNDS)
    for moment in range(0, 20 * MS, MS // 10):
        core.submit(ClientBehind(CLIENT), Nanos(moment))
        due = core.deadline()
        if due is not None and due <= moment:
            core.expire(Nanos(moment))
    assert 2 <= len(polls) <= 5


def test_run_is_refused_behind_earlier_requests_or_a_busy_ring() -> None:
    ring, services = Ring(), Services()
    core = NodeCore(ring, services)

    def submit_run() -> int:
        return core.submit_run(CLIENT, [memoryview(b"a"), memoryview(b"b")], Nanos(0))

    assert submit_run() == 0, "clients are paused until the first sync"
    run_once(core)
    submit_request(core, 1)
    assert submit_run() == 0, "the earlier request is still with the services"
    run_once(core)
    ring.queue_level = 0.3
    assert submit_run() == 0, "the ring has its share"
    services.effects.append(Multicast(b"g", b"waiting", client=CLIENT))
    run_once(core)
    ring.queue_level = 0
    assert submit_run() == 0, "an earlier message is in the fair queue"
    run_once(core)
    ring.is_full = True
    assert submit_run() == 0
    ring.is_full = False
    assert submit_run() == 2
    assert [getattr(item, "payload", item) for item in ring.taken] == [
        b"\1",
        b"waiting",
        b"a",
        b"b",
    ]
