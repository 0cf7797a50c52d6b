"""The lock table: the replicated state of all locks, leader elections and barriers.

Each lock is a FIFO queue of requests, and each request belongs to a session that its client keeps
renewing. The table reads no clock. It records the log index of a session's last renewal, and
members that have seen no later one for long enough submit an expiry that names this index.
`unisono.replicated._aio.leases` explains the timing.

Queues are doubly linked lists in flat dictionaries, so every command except `expire` takes constant
time.
"""

from collections.abc import Iterator
from math import isfinite
from typing import Any, Final, NamedTuple, Self, TypeAlias

from unisono._base.errors import UsageError
from unisono.replicated._core.replicated_object import Replicated, command
from unisono.replicated._limits import BARRIERS_REMEMBERED_MAX
from unisono.replicated._protocol.configuration import ProcessId
from unisono.replicated._protocol.log import ViewRecord

LOCK_TABLE: Final = b"unisono/coordination"
"""The table's name in the catalog."""

Origin: TypeAlias = tuple[str, int, int]
"""The fields of a `unisono._linux.lease_host.ProcessIdentity`."""


class Holder(NamedTuple):
    """The request to which a lock is granted."""

    ticket: str
    process: ProcessId
    token: int


class SessionRecord(NamedTuple):
    """A client's lease, which exists for as long as it has requests."""

    client: str
    process: ProcessId
    origin: Origin
    seconds: float
    """The lease plus the grace period."""
    renewed_at: int
    """The log index of the last renewal."""
    requests: int


class LockDelay(NamedTuple):
    """A period without grants, which outlasts the leases that lost log entries may have granted."""

    began_at: int
    """The log index of the view that may have lost entries."""
    seconds: float
    """The longest lease plus grace period known to be in use."""


class _Queue(NamedTuple):
    first: str
    last: str
    token: int
    """The fencing token of the first request, or 0 while its grant is delayed."""


class _Request(NamedTuple):
    name: str
    session: str
    previous: str
    next: str


class Observer:
    """Receives notifications in the middle of commands, so it should read the table only later."""

    def on_request(self, name: str, ticket: str) -> None:
        """Handle a request that has been granted or removed."""

    def on_renewal(self) -> None:
        """Handle a session that has been created or renewed."""

    def on_view(self) -> None:
        """Handle a new view. A snapshot may have replaced the table since the previous one."""


def qualify(client: str, number: int) -> str:
    """Return the cluster-wide ID of one of a client's tickets or sessions."""
    return f"{client}/{number}"


class Coordination(Replicated, version=3):
    """The queues of all locks, the sessions of their clients, and the parties at each barrier."""

    __slots__ = ("_observer",)
    _observer: Observer

    def __new__(cls) -> Self:
        """Create the table without an observer."""
        self = super().__new__(cls)
        self.observe(Observer())
        return self

    def __init__(self) -> None:
        # Replicated state holds only plain values, so the named tuples are stored as plain tuples.
        self._locks: dict[str, tuple[Any, ...]] = {}
        self._requests: dict[str, tuple[Any, ...]] = {}
        self._sessions: dict[str, tuple[Any, ...]] = {}
        self._barriers: dict[str, list[Any]] = {}
        """By name: the generation, followed by the ticket number and client of each party."""
        self._token = 0
        self._doubtful_token = 0
        self._seconds_max = 0.0
        self._delayed_at = 0

    def observe(self, observer: Observer) -> None:
        """Report changes of this replica to `observer`."""
        object.__setattr__(self, "_observer", observer)  # local, unlike ordinary attributes

    # -- locks -------------------------------------------------------------------------------------

    @command
    def enter(
        self, name: str, number: int, waits: bool, session: int, seconds: float, origin: Origin
    ) -> bool:
        """Queue a request and renew its session. Return False if the request is refused."""
        _check_request(name, seconds, origin)
        context = self._context
        client = context.writer_name
        ticket, session_id = qualify(client, number), qualify(client, session)
        if ticket in self._requests or (not waits and (name in self._locks or self._delayed_at)):
            return False
        known = self._sessions.get(session_id)
        requests = 1 if known is None else SessionRecord(*known).requests + 1
        process = (int(context.writer[0]), int(context.writer[1]))
        self._sessions[session_id] = (client, process, origin, seconds, context.index, requests)
        self._seconds_max = max(self._seconds_max, seconds)
        self._observer.on_renewal()
        self._append(name, ticket, session_id)
        self._grant(name)
        return True

    @command
    def leave(self, number: int) -> None:
        """Release a lock, or stop waiting for it. This is idempotent."""
        ticket = qualify(self._context.writer_name, number)
        if ticket in self._requests:
            self._grant(self._remove(ticket))

    @command
    def renew(self, session: int) -> bool:
        """Renew one of the caller's sessions. Return False if it has ended."""
        session_id = qualify(self._context.writer_name, session)
        record = self.find_session(session_id)
        if record is not None:
            self._sessions[session_id] = tuple(record._replace(renewed_at=self._context.index))
            self._observer.on_renewal()
        return record is not None

    @command
    def expire(self, session_id: str, renewed_at: int) -> None:
        """Remove a session's requests, unless it has been renewed since index `renewed_at`."""
        record = self.find_session(session_id)
        if record is None or record.renewed_at != renewed_at:
            return
        tickets = [
            key for key, each in self._requests.items() if _Request(*each).session == session_id
        ]
        for name in [self._remove(ticket) for ticket in tickets]:
            self._grant(name)

    @command
    def end_delay(self, began_at: int, seconds: float) -> None:
        """Resume grants, if the caller has waited for the lock delay that is now in force."""
        if self.delay == (began_at, seconds):
            self._delayed_at = 0
            self._seconds_max = max((each.seconds for _, each in self.sessions()), default=0.0)
            for name in [*self._locks]:
                self._grant(name)

    def find_holder(self, name: str) -> Holder | None:
        """Return the holder of a lock, if any."""
        queue = self._find_queue(name)
        if queue is None or not queue.token:
            return None
        session = SessionRecord(*self._sessions[_Request(*self._requests[queue.first]).session])
        return Holder(queue.first, session.process, queue.token)

    def find_token(self, ticket: str) -> int | None:
        """Return a request's fencing token: 0 while it waits, or None if it is not in the table."""
        if ticket not in self._requests:
            return None
        queue = _Queue(*self._locks[_Request(*self._requests[ticket]).name])
        return queue.token if queue.first == ticket else 0

    def is_doubtful(self, token: int) -> bool:
        """Return True if log entries that are now lost may have ended this grant.

        A holder whose lease has been unbroken since the grant knows better and may continue. A
        client that has not yet used the grant must ask again.
        """
        return token <= self._doubtful_token

    def find_session(self, session_id: str) -> SessionRecord | None:
        """Return a session, or None if it has ended."""
        fields = self._sessions.get(session_id)
        return None if fields is None else SessionRecord(*fields)

    def sessions(self) -> Iterator[tuple[str, SessionRecord]]:
        """Iterate over the sessions and their IDs."""
        return ((key, SessionRecord(*fields)) for key, fields in self._sessions.items())

    @property
    def delay(self) -> LockDelay | None:
        """The lock delay that is in force, if any."""
        return LockDelay(self._delayed_at, self._seconds_max) if self._delayed_at else None

    def _find_queue(self, name: str) -> _Queue | None:
        fields = self._locks.get(name)
        return None if fields is None else _Queue(*fields)

    def _append(self, name: str, ticket: str, session_id: str) -> None:
        queue = self._find_queue(name) or _Queue(ticket, "", 0)
        self._requests[ticket] = (name, session_id, queue.last, "")
        self._relink(queue.last, next=ticket)
        self._locks[name] = tuple(queue._replace(last=ticket))

    def _remove(self, ticket: str) -> str:
        """Unlink a request from its queue and its session, and return the name of its lock."""
        name, session_id, previous, following = _Request(*self._requests.pop(ticket))
        self._relink(previous, next=following)
        self._relink(following, previous=previous)
        queue = _Queue(*self._locks[name])
        if not previous:
            queue = queue._replace(first=following, token=0)
        if not following:
            queue = queue._replace(last=previous)
        if queue.first:
            self._locks[name] = tuple(queue)
        else:
            del self._locks[name]
        session = SessionRecord(*self._sessions[session_id])
        if session.requests > 1:
            self._sessions[session_id] = tuple(session._replace(requests=session.requests - 1))
        else:
            del self._sessions[session_id]
        self._observer.on_request(name, ticket)
        return name

    def _relink(self, ticket: str, **links: str) -> None:
        if ticket:
            self._requests[ticket] = tuple(_Request(*self._requests[ticket])._replace(**links))

    def _grant(self, name: str) -> None:
        queue = self._find_queue(name)
        if queue is not None and not queue.token and not self._delayed_at:
            context = self._context
            self._token = max(self._token + 1, context.token_base + context.index)
            self._locks[name] = tuple(queue._replace(token=self._token))
            self._observer.on_request(name, queue.first)

    # -- barriers ----------------------------------------------------------------------------------

    @command
    def arrive(self, name: str, number: int, parties: int) -> int:
        """Join a barrier, and return the generation at which the caller may proceed."""
        generation, *waiting = self._barriers.get(name, [0])
        waiting.append((number, self._context.writer_name))
        if len(waiting) < parties:
            self._barriers[name] = [generation, *waiting]
        else:
            self._barriers.pop(name, None)  # keep the barriers in the order of their last opening
            self._barriers[name] = [generation + 1]
            self._discard_idle_barriers()
        return int(generation) + 1

    @command
    def depart(self, name: str, number: int) -> None:
        """Stop waiting at a barrier."""
        generation, *waiting = self._barriers.get(name, [0])
        party = (number, self._context.writer_name)
        self._store_barrier(name, generation, [each for each in waiting if each != party])

    def generation(self, name: str) -> int:
        """Return the number of times that a barrier has opened."""
        return int(self._barriers.get(name, [0])[0])

    def is_waiting(self, name: str, number: int, client: str) -> bool:
        """Return True if the ticket counts as a party at the barrier."""
        return (number, client) in self._barriers.get(name, [0])

    def _store_barrier(self, name: str, generation: int, waiting: list[Any]) -> None:
        if generation or waiting:
            self._barriers[name] = [generation, *waiting]
        else:
            self._barriers.pop(name, None)

    def _discard_idle_barriers(self) -> None:
        while len(self._barriers) > BARRIERS_REMEMBERED_MAX:
            idle = next((name for name, entry in self._barriers.items() if len(entry) == 1), None)
            if idle is None:
                return
            del self._barriers[idle]

    # -- views -------------------------------------------------------------------------------------

    def _on_members(self, names: frozenset[str]) -> None:
        """Drop absent parties from barriers. Locks stay, since an absent holder may be running."""
        for name, (generation, *waiting) in [*self._barriers.items()]:
            present = [party for party in waiting if party[1] in names]
            if len(present) < len(waiting):
                self._store_barrier(name, generation, present)

    def _on_view(self, index: int, view: ViewRecord) -> None:
        """Delay grants if entries may have been lost, since they may name other holders."""
        self._observer.on_view()
        if may_have_lost_entries(index, view):
            self._delayed_at, self._doubtful_token = index, self._token


def may_have_lost_entries(index: int, view: ViewRecord) -> bool:
    """Return True for any forced view but the one that starts an empty log."""
    return view.is_forced and index > 1


def _check_request(name: object, seconds: object, origin: object) -> None:
    """Reject values that would later raise an exception in the members that read them."""
    match name, seconds, origin:
        case str(), float() as value, (str(), int(), int()) if isfinite(value) and value > 0:
            pass
        case _:
            raise UsageError(f"malformed lock request: {name!r}, {seconds!r}, {origin!r}")
