"""Tests that every list and string in a request has its real bound."""

from collections.abc import Iterator
from typing import Any

from msgspec import inspect

from tests.ais.services.cluster import Client, ReplicaPair
from tests.support.cases import in_one_test
from unisono._base.errors import CsError
from unisono.ais import limits
from unisono.ais.daemon.members import CLM_REQUESTS
from unisono.ais.services.state import State
from unisono.ais.wire import ckpt, evt, lck, msg, objects
from unisono.ais.wire.bounds import with_bounds
from unisono.ais.wire.messages import MESSAGES, NUMBERS, encode_message
from unisono.ais.wire.objects import ALL_RIGHTS, Entry, Kind, Principal
from unisono.ais.wire.records import encode

REQUESTS = [
    *State()._handlers,
    *(each for each in MESSAGES.values() if NUMBERS[each] in CLM_REQUESTS),
]
LENGTHS = {
    limits.AIS_NAME_BYTES_MAX: "name destination section sections[] InsertQueue.group "
    "RemoveQueue.group queue Send.claim Reply.claim",
    limits.AIS_POLICY_ENTRIES_MAX: "policy expect",
    limits.AIS_ENTRY_NAMES_BYTES_MAX: "user Entry.group Principal.group label group_names[]",
    limits.AIS_PARTS_MAX: "parts ranges sections",
    limits.AIS_PATTERNS_MAX: "patterns filters senders audience",
    limits.AIS_PATTERN_BYTES_MAX: "patterns[] Filter.data Publish.claim",
    limits.AIS_EVENT_BYTES_MAX: "Publish.data",
    limits.AIS_SECTION_BYTES_MAX: "CreateSection.data Part.data Overwrite.data Put.data",
    msg.PRIORITIES: "sizes full free",
    16: "incarnation",
}
BOUNDS = {field: length for length, fields in LENGTHS.items() for field in fields.split()}
BOUNDS |= dict.fromkeys(("Send.data", "Reply.data"), limits.AIS_MESSAGE_BYTES_MAX)
BOUNDS |= dict.fromkeys(("groups", "group_names"), 512)
ENTRIES = (Entry(ALL_RIGHTS, is_owner=True),)


def list_lengths(kind: inspect.Type, name: str = "") -> Iterator[tuple[str, int | None]]:
    """Yield each list and string in a type, with the length to which msgspec limits it."""
    match kind:
        case inspect.NamedTupleType(cls=cls, fields=fields):
            for field in fields:
                yield from list_lengths(field.type, f"{cls.__name__}.{field.name}")
        case inspect.UnionType(types=types):
            for each in types:
                yield from list_lengths(each, name)
        case inspect.VarTupleType():
            yield name, kind.max_length
            yield from list_lengths(kind.item_type, f"{name}[]")
        case inspect.BytesType():
            yield name, kind.max_length
        case inspect.IntType():
            assert kind.le == objects.END, name
        case _:
            assert isinstance(kind, inspect.BoolType | inspect.EnumType | inspect.NoneType), name


@in_one_test("kind", REQUESTS)
def test_every_field_of_a_request_has_its_real_bound(kind: type[Any]) -> None:
    for name, length in list_lengths(inspect.type_info(with_bounds(kind))):
        assert length == (BOUNDS.get(name) or BOUNDS[name.partition(".")[2]]), name


def list_requests(client: Client) -> list[Any]:
    """Return a request of each type that has a list or a string, with no empty list."""
    attributes = ckpt.CheckpointAttributes(1, 9, 0, 2, 9, 9)
    opens = (
        ckpt.OpenCheckpoint(b"c", 7, attributes, ENTRIES, ENTRIES),
        evt.OpenChannel(b"e", 7, ENTRIES, ENTRIES),
        msg.OpenQueue(b"q", 1, msg.QueueAttributes((9,) * 4), ENTRIES, ENTRIES),
    )
    table, channel, queue = map(client.open, opens)
    client.ask(ckpt.CreateSection(table, b"s"))
    client.ask(msg.CreateGroup(b"g"))
    client.send(msg.Send(b"q", reply_bytes_max=9))
    call = client.ask(msg.Get(queue)).ident
    return [
        *opens,
        lck.OpenResource(b"r", True, ENTRIES, ENTRIES),
        objects.Unlink(Kind.CHANNEL, b"e", False, ENTRIES),
        objects.SetPolicy(Kind.CHANNEL, b"e", ENTRIES, False, ENTRIES),
        objects.CheckAccess(
            Kind.CHANNEL, b"e", Principal(1, 1, 1, 0, b"", b"", (1,), group_names=(b"g",)), 1
        ),
        ckpt.CreateSection(table, b"t"),
        ckpt.DeleteSection(table, b"s"),
        ckpt.SetExpiration(table, b"s", objects.END),
        ckpt.Write(table, (ckpt.Part(b"s", 0, b"x"),) * 2),
        ckpt.Overwrite(table, b"s", b"x"),
        ckpt.Read(table, (ckpt.Range(b"s"),) * 2),
        ckpt.NextSection(table, (b"s",)),
        ckpt.GetSections(table, (b"s",)),
        ckpt.Put(table, b"t", ckpt.KEEP, b"x"),
        evt.Publish(channel, (b"p",), audience=ENTRIES),
        evt.Subscribe(channel, 1, (evt.Filter(evt.FilterKind.EXACT),)),
        msg.GetQueueStatus(b"q", False, ENTRIES),
        msg.SetThresholds(queue, (1,) * 4, (1,) * 4),
        msg.Send(b"q", expect=ENTRIES),
        msg.Reply(call),
        msg.CreateGroup(b"h", policy=ENTRIES),
        msg.InsertQueue(b"g", b"q", ENTRIES),
        msg.RemoveQueue(b"g", b"q", ENTRIES),
        msg.TrackGroup(b"g", 1, ENTRIES),
    ]


def stretch(value: Any, kind: inspect.Type, excess: int) -> Iterator[Any]:
    """Yield variants of `value` in which one list or string is `excess` longer than its bound."""
    match kind:
        case inspect.NamedTupleType(fields=fields):
            for field, item in zip(fields, value, strict=True):
                for each in stretch(item, field.type, excess):
                    yield value._replace(**{field.name: each})
        case inspect.UnionType(types=types):
            yield from stretch(value, types[0], excess)
        case inspect.VarTupleType(max_length=int(length)):
            yield value[:1] * (length + excess)
            for each in stretch(value[-1], kind.item_type, excess):
                yield (*value[:-1], each)
        case inspect.BytesType(max_length=int(length)):
            yield b"x" * (length + excess)


def test_refusal_has_the_code_that_executing_the_request_would_give() -> None:
    """The replicated state has checks of its own, and their codes are what applications know."""
    client = ReplicaPair().connect()
    state, requests = client.cluster.states[0], list_requests(client)
    bounded = {each for each in REQUESTS if any(list_lengths(inspect.type_info(each)))}
    assert set(map(type, requests)) == bounded
    for request in requests:
        kind = inspect.type_info(with_bounds(type(request)))
        for longest in stretch(request, kind, 0):
            assert state.check_bounds(encode_message(longest)) is None
        for data in map(encode_message, stretch(request, kind, 1)):
            refusal, executed = state.check_bounds(data), state.dry_run(client.ident, data)
            assert refusal
            assert executed
            if not refusal.reason.startswith(
                (b"NextSection.", b"GetSections.", b"CheckAccess.principal.")
            ):
                assert refusal.code == executed.code, refusal  # the state ignores excess in those
            if isinstance(request, ckpt.Write | ckpt.Read):
                assert refusal.part == executed.part, refusal


def test_overlong_list_is_refused_before_its_items_are_decoded() -> None:
    data = NUMBERS[evt.OpenChannel] + encode((b"own", 7, ["not an entry"] * 65))
    reason = b"OpenChannel.policy is too long (maximum length 64)"
    assert State().check_bounds(data) == objects.Response(CsError.INVALID_PARAM, reason)


def test_logged_request_beyond_a_bound_gets_the_response_of_its_format_level() -> None:
    """A stored log may have a `Publish` beyond the bound, and its replay must get this response."""
    client = ReplicaPair().connect()
    channel = client.open(evt.OpenChannel(b"e", 7))
    response = client.responses[client.send(evt.Publish(channel, (b"p",), audience=ENTRIES * 65))]
    assert response.reason == b"too many entries in audience: 65 (maximum 64)"
