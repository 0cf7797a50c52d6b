"""The driver interface for differential tests, and the events that clients report.

It is implemented by differential_real and differential_simulated.
"""

from collections.abc import Callable
from typing import Final, NamedTuple, Protocol

SIZE: Final = 200
"""Default message size, in bytes."""


class View(NamedTuple):
    """A group membership change. `joined` and `left` pair client names with libcpg reasons."""

    members: tuple[str, ...]
    joined: tuple[tuple[str, int], ...]
    left: tuple[tuple[str, int], ...]


class Ring(NamedTuple):
    """A ring change. `ring` is the ring ID."""

    ring: tuple[int, int]
    members: tuple[int, ...]


class Message(NamedTuple):
    """A delivered message. `intact` is True if its payload is exactly as sent."""

    sender: str
    number: int
    size: int
    intact: bool


class Mark(NamedTuple):
    """A totally ordered marker that ends a phase."""

    sender: str
    number: int


Event = View | Ring | Message | Mark


class Burst(NamedTuple):
    """A burst of `count` messages, numbered consecutively from `first`."""

    first: int
    count: int
    size: int = SIZE
    gap_us: int = 0
    safe: bool = False


class Driver(Protocol):
    """Controls daemons, network and clients. Time passes in `wait` and `sleep`."""

    def start(self, node: int) -> None: ...
    def stop(self, node: int) -> None: ...
    def kill(self, node: int) -> None: ...
    def open(self, name: str, node: int) -> None: ...
    def send(self, name: str, burst: Burst) -> None: ...
    def mark(self, name: str, number: int) -> None: ...
    def leave(self, name: str) -> None: ...
    def die(self, name: str) -> None: ...
    def cut(self, sides: list[list[int]]) -> None: ...
    def heal(self) -> None: ...
    def drop_multicasts(self, node: int) -> None:
        """Drop all multicasts to `node`, but let tokens through."""

    def restore_multicasts(self) -> None: ...
    def sleep(self, ms: int) -> None: ...

    def events(self, name: str) -> list[Event]:
        """Return all events that the client has reported."""

    def wait(self, what: str, condition: Callable[[], bool]) -> None:
        """Wait until the condition holds, raising AssertionError on timeout."""
