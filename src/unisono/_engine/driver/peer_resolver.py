"""Periodic re-resolution of the host names in the node list.

Corosync resolves names only at start-up and on reload. Here, a peer whose address changes is
followed automatically. Lookups run in daemon threads, so the ring never waits for a name server,
and a lookup that fails or times out leaves the address unchanged. This node's own addresses never
change, because its sockets are bound to them.
"""

import asyncio
import ipaddress
import socket
import threading
from collections import deque
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Final, TypeAlias

from unisono._base.config.settings import Settings
from unisono._base.ids import NodeId
from unisono._base.log_events import LogEvent
from unisono._base.ring_interface import Log
from unisono._engine.limits import LOOK_UPS_MAX
from unisono._linux.sockets import family_of

RESOLVE_SECONDS: Final = 60.0
PATIENCE_SECONDS: Final = 10.0
"""Time after which a lookup fails. A result that arrives later is discarded."""

Resolve: TypeAlias = Callable[[str, int], Sequence[str]]
"""A blocking function that returns a name's addresses in an address family, best first.

It raises OSError on failure.
"""
Readdress: TypeAlias = Callable[[NodeId, int, str], None]


def look_up(name: str, family: int) -> Sequence[str]:
    """Resolve `name` to numeric addresses with getaddrinfo(3)."""
    return [str(entry[4][0]) for entry in socket.getaddrinfo(name, None, family, socket.SOCK_DGRAM)]


@dataclass(slots=True)
class _Entry:
    """A peer's host name on one link, and the address currently in use."""

    node: NodeId
    link: int
    name: str
    address: str
    has_failed: bool = False
    """Whether the last lookup failed. Only the first of several failures in a row is logged."""
    is_asked: bool = False
    """Whether a lookup is still running, in which case no other is started."""


class PeerResolver:
    """A resolver that looks up all peers' host names every `period` seconds until it is closed."""

    __slots__ = (
        "_entries", "_loop", "_on_log", "_patience", "_period", "_readdress", "_resolve",
        "_running", "_timers", "_waiting",
    )  # fmt: skip

    def __init__(
        self,
        settings: Settings,
        readdress: Readdress,
        *,
        on_log: Callable[[Log], None],
        loop: asyncio.AbstractEventLoop,
        resolve: Resolve = look_up,
        period: float = RESOLVE_SECONDS,
        patience: float = PATIENCE_SECONDS,
    ) -> None:
        """Schedule the first round of lookups, unless all peers have numeric addresses."""
        self._readdress = readdress
        self._on_log = on_log
        self._loop = loop
        self._resolve = resolve
        self._period = period
        self._patience = patience
        self._entries = _names(settings)
        self._waiting: deque[_Entry] = deque()
        self._running = 0
        """Number of running lookup threads, including those that have timed out."""
        self._timers: set[asyncio.TimerHandle] = set()
        if self._entries:
            self._after(self._period, self._begin)

    def close(self) -> None:
        """Cancel all scheduled lookups and ignore the results of running ones."""
        for timer in self._timers:
            timer.cancel()
        self._timers.clear()
        self._waiting.clear()
        self._entries.clear()

    # -- scheduling --------------------------------------------------------------------------------

    def _begin(self) -> None:
        self._after(self._period, self._begin)
        self._waiting.clear()  # names left over from the last round are queued again below
        self._waiting.extend(entry for entry in self._entries if not entry.is_asked)
        self._start()

    def _start(self) -> None:
        while self._waiting and self._running < LOOK_UPS_MAX:
            self._running += 1
            entry = self._waiting.popleft()
            entry.is_asked = True
            _LookUp(self, entry).start()

    def _after(self, seconds: float, what: Callable[[], None]) -> asyncio.TimerHandle:
        def due() -> None:
            self._timers.discard(timer)
            what()

        timer = self._loop.call_later(seconds, due)
        self._timers.add(timer)
        return timer

    def _ended(self, entry: _Entry) -> None:
        entry.is_asked = False
        self._running -= 1
        self._start()

    # -- results -----------------------------------------------------------------------------------

    def _found(self, entry: _Entry, addresses: Sequence[str]) -> None:
        entry.has_failed = False
        if not self._entries or entry.address in addresses:
            return
        before, entry.address = entry.address, addresses[0]
        text = f"{entry.name} has moved from {before} to {entry.address}"
        self._on_log(Log(LogEvent.ADDRESS_CHANGED, entry.node, entry.link, text))
        self._readdress(entry.node, entry.link, entry.address)

    def _failed(self, entry: _Entry, reason: str) -> None:
        if entry.has_failed or not self._entries:
            return
        entry.has_failed = True
        text = f"cannot resolve {entry.name}: {reason}; still using {entry.address}"
        self._on_log(Log(LogEvent.NAME_UNRESOLVED, entry.node, entry.link, text))


class _LookUp:
    """A single lookup in its own thread. It reports either a result or a timeout, never both."""

    __slots__ = ("_entry", "_is_over", "_timer", "_watch")

    def __init__(self, watch: PeerResolver, entry: _Entry) -> None:
        self._watch = watch
        self._entry = entry
        self._is_over = False
        self._timer = watch._after(watch._patience, self._give_up)

    def start(self) -> None:
        # Use a daemon thread, because an executor's threads would be joined at exit.
        thread = threading.Thread(target=self._work, name="look-up", daemon=True)
        try:
            thread.start()
        except RuntimeError as error:  # cannot create another thread
            self._watch._loop.call_soon(self._answered, (), str(error))

    def _work(self) -> None:
        watch, entry = self._watch, self._entry
        try:
            answer: Sequence[str] = watch._resolve(entry.name, family_of(entry.address))
            reason = "" if answer else "no address found"
        except (OSError, UnicodeError) as error:
            answer, reason = (), getattr(error, "strerror", None) or str(error)
        try:
            watch._loop.call_soon_threadsafe(self._answered, answer, reason)
        except RuntimeError:
            return  # the loop has been closed

    def _answered(self, answer: Sequence[str], reason: str) -> None:
        self._timer.cancel()
        self._watch._timers.discard(self._timer)
        if not self._is_over:
            self._is_over = True
            self._tell(answer, reason)
        self._watch._ended(self._entry)

    def _give_up(self) -> None:
        self._is_over = True
        self._tell((), "lookup timed out")

    def _tell(self, answer: Sequence[str], reason: str) -> None:
        if reason:
            self._watch._failed(self._entry, reason)
        else:
            self._watch._found(self._entry, answer)


def _names(settings: Settings) -> list[_Entry]:
    """Return an entry for each peer address that is configured as a host name."""
    return [
        _Entry(node.node_id, link, name, address)
        for node in settings.nodes
        if node.node_id != settings.node_id
        for link, (name, address) in enumerate(zip(node.names, node.addresses, strict=False))
        if address and name and not _is_numeric(name)
    ]


def _is_numeric(name: str) -> bool:
    try:
        ipaddress.ip_address(name.partition("%")[0])
    except ValueError:
        return False
    return True
