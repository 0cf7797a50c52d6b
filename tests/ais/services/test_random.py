"""Randomised tests with arbitrary requests, departures and state transfers."""

from random import Random
from typing import Any

import pytest

from tests.ais.services.cluster import Client, ReplicaPair
from tests.ais.services.samples import sample
from unisono._base.errors import CsError
from unisono._base.ids import SECOND
from unisono.ais.limits import AIS_ROOT_QUOTA_FACTOR
from unisono.ais.services.state import State
from unisono.ais.wire import ckpt, evt, lck, msg, objects
from unisono.ais.wire.messages import OperationType, encode_message
from unisono.ais.wire.objects import (
    END,
    EVERYBODY,
    EVERYBODY_RECEIVES,
    EVERYBODY_SENDS,
    Entry,
    Limit,
    Quota,
    Right,
    Settings,
)

FREQUENT = ckpt.CreateSection, ckpt.Write, evt.Publish, msg.Send, msg.Get, msg.Reply, lck.Lock
REQUESTS = (*State()._handlers, *FREQUENT, *FREQUENT)
NAMES = b"a", b"b"
TIMES = END, END, END, SECOND, 2 * SECOND, 0
SECTIONS = b"", b"s", b"t"
FIELDS: dict[str, Any] = {
    "name": NAMES, "queue": NAMES, "group": (b"g",), "destination": (*NAMES, b"g", b"g"),
    "flags": (0, 0, 1, 2, 3), "timeout": TIMES, "creates": (True,), "retention": TIMES,
    "duration": TIMES, "policy": ((), EVERYBODY_RECEIVES, EVERYBODY_SENDS),
    "expect": ((), EVERYBODY, EVERYBODY), "incarnation": (b"",),
    "section": SECTIONS, "sections": (SECTIONS,), "offset": (0, 0, 1, 99, END),
    "data": (b"", b"x", bytes(9), bytes(9), bytes(99)), "priority": (0, 3, 3, 4),
    "patterns": ((b"p",), (b"p", b"q")), "filters": ((evt.Filter(evt.FilterKind.PASS_ALL),),),
    "senders": ((Entry(0, everybody=True),), evt.SAME_SENDER), "reply_bytes_max": (-1, 9),
    "full": ((9,) * 4,), "free": ((1,) * 4,), "audience": ((),), "subscription": (1, 2),
    "bytes_max": (END, END, 5), "claim": (b"", b"me"), "size": (END, 5),
}  # fmt: skip
MANY = ckpt.CheckpointAttributes(1, 100, SECOND, 3, 100, 5)
QUEUE = msg.QueueAttributes((100,) * 4, retention=SECOND)
OPEN_REQUESTS: tuple[Any, ...] = (
    ckpt.OpenCheckpoint(b"a", 7, MANY, expect=EVERYBODY),
    ckpt.OpenCheckpoint(b"b", 7, MANY._replace(update=10, retention=0)),
    ckpt.OpenCheckpoint(b"a", 3, expect=EVERYBODY),
    evt.OpenChannel(b"a", 7),
    evt.OpenChannel(b"b", 7, EVERYBODY_RECEIVES, EVERYBODY),
    msg.OpenQueue(b"a", 3, QUEUE),
    msg.OpenQueue(b"b", 1, QUEUE._replace(is_persistent=True), EVERYBODY_SENDS, EVERYBODY),
    msg.OpenQueue(b"a", 4),
    msg.CreateGroup(b"g"),
    msg.InsertQueue(b"g", b"a"),
    msg.InsertQueue(b"g", b"b"),
    lck.OpenResource(b"a", True, expect=EVERYBODY),
    lck.OpenResource(b"b", True),
)
SHARING_REQUESTS: tuple[Any, ...] = (
    evt.OpenChannel(b"c", 6, expect=EVERYBODY),
    objects.SetPolicy(objects.Kind.CHANNEL, b"c", EVERYBODY_RECEIVES),
    objects.SetPolicy(objects.Kind.CHANNEL, b"c", EVERYBODY_SENDS),
)
"""Requests that grant, use and revoke access, which random fields rarely combine to do."""
LARGE = Quota.BYTES, Quota.RESPONSES
SMALL_LIMITS = tuple(Limit(9_000, 20_000) if quota in LARGE else Limit(40, 90) for quota in Quota)


class RequestGenerator:
    """The IDs that a client has seen in responses, used to generate plausible requests."""

    def __init__(self, random: Random) -> None:
        self.random = random
        self.handles: dict[str, list[int]] = {}
        self.numbers: dict[str, list[int]] = {"lock": [1], "event": [1], "message": [1]}

    def any_request(self, time: int, sequence: int) -> Any:
        random = self.random
        if random.random() < 0.05:
            return random.choice(SHARING_REQUESTS)
        kind = random.choice(REQUESTS)
        needs_handle = "handle" in kind._fields and kind.__module__ not in self.handles
        ends = kind in (objects.Unlink, objects.SetPolicy, objects.Close)
        if ends and not needs_handle and random.random() < 0.8:
            return self.any_request(time, sequence)
        return self.request_of(kind, time, sequence)

    def request_of(self, kind: Any, time: int, sequence: int) -> Any:
        """Return a plausible request of this type, or one that opens the handle it needs."""
        random = self.random
        if "handle" in kind._fields and kind.__module__ not in self.handles:
            related = [item for item in OPEN_REQUESTS if type(item).__module__ == kind.__module__]
            return random.choice(related or OPEN_REQUESTS)
        related = (
            random.choice(list(self.handles)) if kind is objects.Close and self.handles else ""
        )
        handles = self.handles.get(related or kind.__module__, [1])[-3:]
        if random.random() < 0.1:
            handles = [random.choice(handles) + random.choice((-2, -1, 1, 2))]  # foreign
        fields = FIELDS | {name: ids[-3:] for name, ids in self.numbers.items()} | {
            "handle": handles,
            "sequence": (sequence, sequence - 1, sequence - 2), "time": (time,),
            "expires": (END, time + SECOND, time + 3 * SECOND, 0),
        }  # fmt: skip
        if kind in (objects.GetOutcome, lck.EndLease):
            del fields["incarnation"]  # that of a daemon, not of an object
        return sample(kind, random, **fields)

    def own_handles(self) -> set[int]:
        return {handle for handles in self.handles.values() for handle in handles}

    def learn(self, request: Any, result: Any) -> None:
        if handle := getattr(result, "handle", 0):
            self.handles.setdefault(type(request).__module__, []).append(handle)
        for name, ids in self.numbers.items():
            if number := getattr(result, "ident" if name == "message" else name, 0):
                ids.append(number)


def check_rights(state: State) -> None:
    """Check every open handle against an independent model of the policies in use."""
    for collection in state.collections.values():
        for obj in collection.objects.values():
            for open_handle in obj.handles.values():
                principal = state.connections[open_handle.connection].principal
                if (principal.uid, principal.gid) != (obj.owner.uid, obj.owner.gid):
                    shared = {EVERYBODY_RECEIVES: Right.RECEIVE, EVERYBODY_SENDS: Right.SEND}
                    assert not open_handle.rights & ~(Right.OPEN | shared[obj.policy])


def check_duplicate_has_no_effect(client: Client, request: Any) -> None:
    cluster = client.cluster
    before = cluster.states[0].digests()
    cluster.order(OperationType.REQUEST, encode_message(request), client.ident, client.sequence)
    assert cluster.states[0].digests() == before


def check_locks(state: State) -> None:
    """Check that only locks with the ORPHAN flag outlive their handles."""
    for resource in state.collections[objects.Kind.RESOURCE].objects.values():
        for lock in resource.held.values():
            assert lock.handle in resource.handles or lock.flags & lck.LockFlag.ORPHAN


def check_limits(state: State) -> None:
    for (account, quota, _), used in state.context.used.items():
        if quota == Quota.RESPONSES:
            continue  # checked before the size of the response is known
        limit = state.context.settings.limits[quota]
        assert (
            0 < used <= (limit.total if account is None else AIS_ROOT_QUOTA_FACTOR * limit.per_user)
        )
    for checkpoint in state.collections[objects.Kind.CHECKPOINT].objects.values():
        sizes = [len(section.data) for section in checkpoint.sections.values()]
        assert sum(sizes) == checkpoint.memory_used <= checkpoint.attributes.size
    for queue in state.collections[objects.Kind.QUEUE].objects.values():
        for area in queue.areas:
            assert sum(len(message.data) for message in area.messages()) == area.used <= area.size


@pytest.mark.parametrize("seed", [0])
def test_random_requests_keep_replicas_equal_and_match_dry_run(seed: int) -> None:
    random = Random(seed)
    cluster = ReplicaPair(Settings(limits=SMALL_LIMITS))
    clients: list[Client] = []
    known: dict[Client, RequestGenerator] = {}
    for _ in range(1_000):
        chance = random.random()
        if len(clients) < 3 or (chance < 0.02 and len(clients) < 5):
            node, uid = random.choice((1, 2, 3)), random.choice((1001,) * 6 + (1002, 0))
            clients.append(cluster.connect(node, uid))
            known[clients[-1]] = RequestGenerator(random)
        elif chance < 0.025:
            clients.pop(random.randrange(len(clients))).exit()
        elif chance < 0.03:
            gone = random.choice(clients).ident.node
            if any(client.ident.node != gone for client in clients):
                cluster.lose(gone)
                clients = [client for client in clients if client.ident.node != gone]
        elif chance < 0.04:
            cluster.join()
        elif chance < 0.08:
            cluster.wait(random.choice((0.5, 1, 2)))
        else:
            client = random.choice(clients)
            request = known[client].any_request(cluster.now, client.sequence)
            response = client.ask(request)
            known[client].learn(request, response)
            if "handle" in request._fields and request.handle not in known[client].own_handles():
                assert isinstance(response, CsError)
            check_rights(cluster.states[0])
            if chance > 0.98:
                check_duplicate_has_no_effect(client, request)
    cluster.check()
    check_limits(cluster.states[0])
    check_locks(cluster.states[0])
