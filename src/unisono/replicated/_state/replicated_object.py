"""The base class and decorators of the built-in types. `command_machine` executes them."""

from collections.abc import Callable, Mapping
from typing import Any, ClassVar, Final, Self, TypeVar

from msgspec import Struct

from unisono._base.errors import QuotaExceeded
from unisono.replicated._state.leases import NO_LEASES, ObjectLeases
from unisono.replicated._state.plain_values import ATOMS
from unisono.replicated._state.tracked_values import ABSENT, Journal

C = TypeVar("C", bound=Callable[..., Any])

COMMAND_ATTRIBUTE: Final = "_unisono_command"
"""The attribute that marks a function as a command."""
TOGETHER_ATTRIBUTE: Final = "_unisono_together"
"""The attribute of a command that holds its bulk implementation."""
QUOTA_MESSAGE: Final = (
    "the cluster's memory quota is used up: delete data or objects, or raise it with "
    "`unisono admin quota`"
)


class CommandContext(Struct, gc=False):
    """The deterministic inputs that accompany a command's arguments."""

    index: int
    """The log index of the entry that is being executed."""
    token_base: int
    """The offset from log indexes to fencing tokens."""
    is_full: bool = False
    """Whether the memory quota was used up when the command began."""
    lease: int = 0
    """The ID of the caller's session, or 0 if it has none."""
    leases: ObjectLeases = NO_LEASES
    creation_bytes: int = 0
    """What an object that does not exist yet is charged once a command changes it."""
    keys_named: int = 0
    """The number of keys that the batch has passed to a `Dict` so far."""
    keys_swept: int = 0
    """The number of keys that it has removed without naming them."""


class Link:
    """An object's runtime attachments, which are not part of its replicated state."""

    __slots__ = ("context", "indexes", "journal")

    def __init__(self) -> None:
        self.journal = Journal()
        self.context: CommandContext | None = None
        self.indexes: Any = None
        """What an object derives from its state. Its `load` method sees the items of an image."""


def command(function: C) -> C:
    """Mark a method as a command, which clients may call and every member executes in log order.

    It must be deterministic, and must validate its arguments. If it raises, its changes are rolled
    back and the client gets the exception.
    """
    setattr(function, COMMAND_ATTRIBUTE, True)
    return function


def together(function: Callable[..., list[Any]]) -> Callable[[C], C]:
    """Attach a bulk implementation to a command.

    `function` replaces a run of consecutive calls, receives one list per parameter and returns
    their results. If it raises, the calls are executed individually.
    """

    def mark(single: C) -> C:
        setattr(single, TOGETHER_ATTRIBUTE, function)
        return single

    return mark


class Replicated:
    """The base class of the built-in types. Their attributes hold atoms and tracked dicts."""

    __slots__ = ("__dict__", "__weakref__", "_link")
    _stored_name: ClassVar[str]
    _link: Link

    def __init_subclass__(cls, *, stored_name: str = "") -> None:
        cls._stored_name = stored_name

    def __new__(cls) -> Self:
        """Create the object with an open journal, so that `__init__` can set attributes."""
        self = super().__new__(cls)
        link = Link()
        link.journal.open()
        object.__setattr__(self, "_link", link)
        return self

    def __setattr__(self, name: str, value: Any) -> None:
        journal, fields = self._link.journal, self.__dict__
        journal.undo.append((fields, name, fields.get(name, ABSENT)))
        fields[name] = value if type(value) in ATOMS else journal.adopt(value)

    @property
    def _context(self) -> CommandContext:
        assert self._link.context is not None
        return self._link.context

    def _export(self) -> Any:
        """Return the contents as plain values, or an iterator over them."""
        raise NotImplementedError

    def _start_after(self, number: int) -> None:
        """Make a new object hand out only revisions and IDs above `number`."""

    def _find_last_number(self) -> int:  # for overrides
        """Return the highest revision or ID that the object has handed out."""
        return 0

    def _list_leases(self) -> list[int]:  # for overrides
        """Return the leases for which `_has_lease` is true."""
        return []

    def _has_lease(self, lease: int) -> bool:  # for overrides
        """Return True if anything in the object is attached to `lease`."""
        return False

    def _end_lease(self, lease: int, count_max: int) -> int:  # for overrides
        """Remove up to `count_max` holdings of an ended lease, and return how many there were."""
        return 0

    @staticmethod
    def _measure(attributes: Mapping[str, Any]) -> int:  # for overrides
        """Return the approximate memory of an object's attributes, in constant time."""
        return 0

    def _require_room(self, growth: int) -> None:
        """Raise QuotaExceeded if the object is about to grow although the quota is used up."""
        if growth > 0 and self._context.is_full:
            raise QuotaExceeded(QUOTA_MESSAGE)
