"""Operations: what the host daemons of a cluster tell each other, each in one ordered message.

Interface:   one class for each kind; `encode_operation` and `decode_operation`.
Invariants:  an operation does not name its sender: the group does, and nobody speaks for another.
Must not:    raise anything but WireError for what another version of the daemon has sent.
"""

import json
from enum import Enum
from operator import attrgetter
from typing import Any, Final, NamedTuple, TypeAlias, get_type_hints

from unisono._base.errors import WireError
from unisono._fencing.core.backend import Machine, Outcome
from unisono._fencing.core.decision import Word


class Here(NamedTuple):
    """The sender's daemon is there, and these are its machines."""

    incarnation: int
    """A number that no other start of the daemon has."""
    ring: int
    """The ring that it is in."""
    name: str
    """Of the host, as its own cluster manager calls it."""
    machines: list[Machine]
    is_complete: bool = True
    """Whether all hypervisors of the host have answered."""


class Alive(NamedTuple):
    """The sender's daemon is there; nothing has changed."""


class Leaving(NamedTuple):
    """The sender's daemon stops."""

    incarnation: int
    is_empty: bool
    """Whether no machine runs there, which all hypervisors have said."""


class Gone(NamedTuple):
    """A daemon is not in the group, though it did not say goodbye or its node came back without."""

    node: int
    incarnation: int
    ring: int
    """The ring in which that is so: who says it twice means one event."""


class Fenced(NamedTuple):
    """The host of a lost daemon was fenced after that daemon's last sign of life."""

    node: int
    incarnation: int
    gone: int
    """Place at which it was lost: what comes late does not count for the next time."""
    source: str
    """Who says so."""


class Ask(NamedTuple):
    """What does everybody know about this machine? The sender will answer the request `key`."""

    number: int
    """Of the sender's questions; no other process had it."""
    key: str
    """The same on all hosts that have received the same request."""
    target: str


class Pass(NamedTuple):
    """The sender cannot reach who has made this request: another host may answer it."""

    key: str


class Say(NamedTuple):
    """The answer to a question."""

    node: int
    """Who has asked."""
    number: int
    word: Word
    name: str = ""
    uuid: str = ""
    is_several: bool = False
    """Whether the text means several machines there."""


class Act(NamedTuple):
    """A host carries out an action, as long as this question is its sender's newest."""

    number: int
    node: int
    action: int
    target: str


class Done(NamedTuple):
    """What became of an action."""

    node: int
    """Who has ordered it."""
    number: int
    outcome: Outcome
    reason: str
    has_ended_it: bool = False
    """Whether the machine ran there until now, and did not move away."""


Operation: TypeAlias = Here | Alive | Leaving | Gone | Fenced | Ask | Pass | Say | Act | Done
_KINDS: Final[dict[str, type[Operation]]] = {
    kind.__name__: kind for kind in (Here, Alive, Leaving, Gone, Fenced, Ask, Pass, Say, Act, Done)
}
_TYPES: Final = {kind: tuple(get_type_hints(kind).values()) for kind in _KINDS.values()}


def encode_operation(operation: Operation) -> bytes:
    """The operation as a message."""
    values = [type(operation).__name__, *operation]
    return json.dumps(values, separators=(",", ":"), default=attrgetter("name")).encode()


def decode_operation(data: bytes) -> Operation:
    """The operation in a message; WireError."""
    try:
        found = json.loads(data)
        kind, values = _KINDS[found[0]], found[1:]
    except (ValueError, TypeError, LookupError, RecursionError) as reason:
        raise WireError(f"not an operation of this version: {reason!r}") from reason
    if len(values) != len(_TYPES[kind]):
        raise WireError(f"{kind.__name__} with {len(values)} values")
    return kind(*map(_decode_value, _TYPES[kind], values))


def _decode_value(kind: Any, value: Any) -> Any:
    """A value of this type; WireError."""
    if kind == list[Machine] and isinstance(value, list):
        return [_decode_machine(each) for each in value]
    if isinstance(kind, type) and issubclass(kind, Enum) and isinstance(value, str):
        value = kind.__members__.get(value, value)
    if type(value) is not kind:
        raise WireError(f"{value!r} is no {kind}")
    return value


def _decode_machine(value: Any) -> Machine:
    match value:
        case [str(name), str(uuid), bool(is_on)]:
            return Machine(name, uuid, is_on)
    raise WireError("a machine has a name, a UUID and a state")
