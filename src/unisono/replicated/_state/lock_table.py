"""The lock table: the replicated state of all locks, semaphores, elections and barriers.

Each lock is a FIFO queue of tickets, and each ticket belongs to a session that its client keeps
renewing. The table reads no clock. It records the log index of a session's last renewal, and
members that have seen no later one for long enough submit an expiry that names this index.
`unisono.replicated._client.leases` explains the timing.

Only members have the table. The work of a command is proportional to the number of tickets that it
changes, apart from keeping one sorted list of names.
"""

from bisect import bisect_left, insort
from collections import Counter, OrderedDict
from collections.abc import Callable, Container, Iterable, Iterator
from itertools import islice
from typing import Final, TypeAlias

from msgspec import msgpack

from unisono.replicated import _limits as limits
from unisono.replicated._log.protocol.log import Entry, ViewRecord
from unisono.replicated._state import lock_messages as messages
from unisono.replicated._state.lock_messages import Cause, Mode, TicketEnded
from unisono.replicated._state.lock_records import (
    FOLLOWING_MODES,
    Account,
    Counters,
    Key,
    LockQueue,
    SessionRecord,
    Ticket,
)
from unisono.replicated._state.remote_clients import is_remote

Row: TypeAlias = Ticket | SessionRecord | Counters
decode_rows: Final = msgpack.Decoder(list[Row]).decode
ROWS_PER_RECORD: Final = 64


class Observer:
    """Is called in the middle of commands, so it must not change the table."""

    def on_renewal(self, session: SessionRecord) -> None:
        """Handle a session that has been created or renewed."""

    def on_reset(self) -> None:
        """Handle a state transfer, a forced view or the start of a lock delay."""


class LockTable:
    """A deterministic state machine, which the catalog runs beside its objects."""

    def __init__(self) -> None:
        self.observer = Observer()
        self.listeners: dict[bytes, Callable[[messages.Notification], object]] = {}
        """The clients that this member notifies. They are not part of the replicated state."""
        self._changed_elections: dict[str, None] = {}
        self._token_min = 0
        self.load(())

    @property
    def next_token(self) -> int:
        """The fencing token of a grant by the current entry."""
        return max(self.counters.token + 1, self._token_min)

    # -- execution ---------------------------------------------------------------------------------

    def apply(self, entry: Entry, commands: list[messages.Command], token_base: int) -> None:
        """Execute a batch. Commands that its sender may not use are ignored."""
        self._token_min, client = token_base + entry.index, entry.client
        for command in commands:
            if type(command) is messages.Enter:
                self._enter(entry, command)
            elif type(command) is messages.Leave:
                if ticket := self._tickets.get((client, command.number)):
                    self._remove([ticket], None)
            elif type(command) is messages.Renew:
                self._renew((client, command.session), entry.index)
            elif type(command) is messages.Arrive:
                self._arrive(entry, command)
            elif isinstance(command, messages.Break | messages.Query):
                if len(commands) == 1:  # they take longer, so a batch must not multiply them
                    self._administer(client, command)
            elif not is_remote(client):
                self._maintain(command, entry.index)
        if self._changed_elections:
            self._announce_leaders()

    def _enter(self, entry: Entry, command: messages.Enter) -> None:
        client, number, name, mode = entry.client, command.number, command.name, command.mode
        process = entry.sender[0], entry.sender[1]
        ticket = Ticket(
            client, number, process, name, command.permits, command.session, mode, command.value
        )
        if (client, number) in self._tickets:
            return
        if refusal := self._find_refusal(ticket, command):
            self._notify(client, refusal)
            return
        key = client, command.session
        if key not in self.sessions:
            origin = messages.UNKNOWN_ORIGIN if is_remote(client) else command.origin
            self.sessions[key] = SessionRecord(*key, process[0], origin, command.seconds, 0)
            self.counters.seconds_max = max(self.counters.seconds_max, command.seconds)
        self._add(ticket)
        self._renew(key, entry.index)
        if mode in FOLLOWING_MODES:
            self._notify(client, self._describe_leader(name))
        self._grant(name)
        if not ticket.token:
            self._notify(client, ticket.to_state())

    def _find_refusal(self, ticket: Ticket, command: messages.Enter) -> TicketEnded | None:
        if is_remote(ticket.client):
            if command.seconds > limits.REMOTE_LEASE_SECONDS_MAX:
                return TicketEnded(ticket.number, Cause.LEASE_TOO_LONG)
            if not self._has_room(ticket):
                return TicketEnded(ticket.number, Cause.FULL)
        queue = self._queues.get(ticket.name)
        if queue is not None and queue.permits != ticket.permits:
            return TicketEnded(ticket.number, Cause.MISMATCH, queue.permits)
        is_free = queue is None or (not queue.waiters and queue.admits(ticket.mode))
        if command.waits or (is_free and not self.counters.delayed_at):
            return None
        return TicketEnded(ticket.number, Cause.BUSY)

    def _has_room(self, ticket: Ticket) -> bool:
        """Apply the quota of remote clients, half of which is kept for those with few tickets."""
        account = self.accounts.get(ticket.client)
        own = ticket.size + (account.size if account else 0)
        is_modest = own <= limits.REMOTE_LOCK_BYTES_MODEST
        total_max = limits.REMOTE_LOCK_BYTES_TOTAL_MAX // (1 if is_modest else 2)
        return own <= limits.REMOTE_LOCK_BYTES_MAX and self._remote_bytes + ticket.size <= total_max

    def _renew(self, key: Key, index: int) -> None:
        if session := self.sessions.get(key):
            session.renewed_at = index
            self.observer.on_renewal(session)

    def _administer(self, client: bytes, command: messages.Break | messages.Query) -> None:
        if isinstance(command, messages.Query):
            if client in self.listeners:
                self._notify(client, self._read_page(command))
        elif queue := self._queues.get(command.name):
            holders = [each for each in queue.holders if each.token <= command.token_max]
            if command.is_forced:
                self._remove(holders, Cause.BROKEN)
                return
            for ticket in holders:
                if not ticket.is_broken:
                    ticket.is_broken = True
                    self._notify(ticket.client, ticket.to_state())

    def _maintain(self, command: messages.Command, index: int) -> None:
        counters = self.counters
        match command:
            case messages.Expire() | messages.Evict():
                self._remove(self.find_expired(command), Cause.EXPIRED)
            case messages.EndDelay(counters.delayed_at, counters.seconds_max):
                in_use = (each.seconds for each in self.sessions.values())
                counters.delayed_at, counters.seconds_max = 0, max(in_use, default=0.0)
                for name in self._names:
                    self._grant(name)
            case messages.Inherit(cluster, seconds, token) if cluster != counters.cluster:
                counters.token = max(counters.token, token)
                if seconds:
                    self._delay_grants(index, seconds)
            case _:
                pass

    def find_expired(self, command: messages.Expire | messages.Evict) -> list[Ticket]:
        """Return the tickets that `command` would remove now."""
        count = limits.TICKETS_PER_STEP_MAX
        if isinstance(command, messages.Evict):
            account = self.accounts.get(command.client)
            tickets = account.tickets if account else {}  # their order does not survive a snapshot
            return [tickets[number] for number in sorted(tickets)[:count]]
        session = self.sessions.get(key := (command.client, command.session))
        is_expired = session is not None and session.renewed_at == command.renewed_at
        return [*islice(self._by_session[key], count)] if is_expired else []

    def _delay_grants(self, index: int, seconds: float) -> None:
        counters = self.counters
        if not counters.delayed_at:
            counters.delay_seconds = seconds
        elif counters.delay_seconds:
            counters.delay_seconds = max(counters.delay_seconds, seconds)
        counters.delayed_at, counters.seconds_max = index, max(counters.seconds_max, seconds)
        self.observer.on_reset()

    def _grant(self, name: str) -> None:
        queue, counters = self._queues.get(name), self.counters
        while queue is not None and queue.waiters and not counters.delayed_at:
            ticket = next(iter(queue.waiters))
            if not queue.admits(ticket.mode):
                return
            del queue.waiters[ticket]
            queue.holders[ticket] = None
            ticket.token = counters.token = self.next_token
            self._notify(ticket.client, ticket.to_state())
            if name in self._followers:
                self._changed_elections[name] = None

    def _arrive(self, entry: Entry, command: messages.Arrive) -> None:
        client, number, name = entry.client, command.number, command.name
        ticket = Ticket(client, number, (entry.sender[0], entry.sender[1]), name, command.parties)
        if (client, number) in self._tickets:
            return
        waiting = self._barriers.get(name)
        if waiting and (parties := next(iter(waiting)).permits) != command.parties:
            self._notify(client, TicketEnded(number, Cause.MISMATCH, parties))
        elif is_remote(client) and not self._has_room(ticket):
            self._notify(client, TicketEnded(number, Cause.FULL))
        else:
            self._add(ticket)
            if len(self._barriers[name]) < command.parties:
                self._notify(client, ticket.to_state())
            else:
                self._open_barrier(name)

    def _open_barrier(self, name: str) -> None:
        """Let the parties pass. Their tickets remain until they have heard of it and leave."""
        for ticket in self._barriers.pop(name):
            ticket.token = 1
            self._tickets.move_to_end((ticket.client, ticket.number))
            self._passed[ticket] = None
            self._notify(ticket.client, ticket.to_state())
        while len(self._passed) > limits.PARTIES_REMEMBERED_MAX:
            self._remove([next(iter(self._passed))], None)

    # -- membership --------------------------------------------------------------------------------

    def start_view(self, index: int, view: ViewRecord, present: Container[bytes]) -> None:
        """Drop absent members from barriers, and delay grants if entries may have been lost.

        Locks stay, since an absent holder may be running. Lost entries may name other holders.
        """
        for client in [*self.accounts]:
            if client not in present and not is_remote(client):
                self.drop_parties(client)
        counters = self.counters
        counters.cluster = view.configuration.cluster
        if view.is_forced:
            if index > 1:  # the view that starts an empty log has nothing to lose
                counters.delayed_at, counters.doubtful_token = index, counters.token
                counters.delay_seconds = 0.0
            self._reset()

    def drop_parties(self, client: bytes) -> None:
        """Stop counting an absent client at barriers."""
        tickets = self.accounts[client].tickets.values() if client in self.accounts else ()
        parties = [each for each in tickets if each.session is None and not each.token]
        self._remove(parties, Cause.EXPIRED)

    # -- indexes -----------------------------------------------------------------------------------

    def _add(self, ticket: Ticket) -> None:
        client, name, size = ticket.client, ticket.name, ticket.size
        self._tickets[client, ticket.number] = ticket
        account = self.accounts.get(client) or self.accounts.setdefault(client, Account())
        account.tickets[ticket.number] = ticket
        account.size += size
        self._remote_bytes += size * is_remote(client)
        if ticket.session is None:
            parties = (
                self._passed if ticket.token else self._barriers.setdefault(name, OrderedDict())
            )
            parties[ticket] = None
            return
        self._by_session.setdefault((client, ticket.session), {})[ticket] = None
        if ticket.mode in FOLLOWING_MODES:
            self._followers.setdefault(name, Counter())[client] += 1
        if ticket.mode is not Mode.OBSERVER:
            if (queue := self._queues.get(name)) is None:
                queue = self._queues[name] = LockQueue(ticket.permits)
                insort(self._names, name)
            (queue.holders if ticket.token else queue.waiters)[ticket] = None

    def _remove(self, tickets: list[Ticket], cause: Cause | None) -> None:
        """Remove tickets, and only then pass their locks on. Report the `cause`, if any."""
        for ticket in tickets:
            client, account, size = ticket.client, self.accounts[ticket.client], ticket.size
            del self._tickets[client, ticket.number], account.tickets[ticket.number]
            account.size -= size
            self._remote_bytes -= size * is_remote(client)
            if not account.tickets:
                del self.accounts[client]
            if ticket.session is None:
                self._unlink_party(ticket)
            else:
                self._unlink_leased(ticket, (client, ticket.session))
            if cause is not None:
                self._notify(client, TicketEnded(ticket.number, cause))
        for ticket in tickets:
            if ticket.session is not None:
                self._grant(ticket.name)

    def _unlink_party(self, ticket: Ticket) -> None:
        parties = self._passed if ticket.token else self._barriers[ticket.name]
        del parties[ticket]
        if not (parties or ticket.token):
            del self._barriers[ticket.name]

    def _unlink_leased(self, ticket: Ticket, session: Key) -> None:
        name = ticket.name
        del self._by_session[session][ticket]
        if not self._by_session[session]:
            del self._by_session[session], self.sessions[session]
        if ticket.mode in FOLLOWING_MODES:
            followers = self._followers[name]
            followers[ticket.client] -= 1
            if not followers[ticket.client]:
                del followers[ticket.client]
            if not followers:
                del self._followers[name]
        if ticket.mode is not Mode.OBSERVER:
            queue = self._queues[name]
            del (queue.holders if ticket.token else queue.waiters)[ticket]
            if not (queue.holders or queue.waiters):
                del self._queues[name], self._names[bisect_left(self._names, name)]
            if ticket.token and name in self._followers:
                self._changed_elections[name] = None

    # -- notifications -----------------------------------------------------------------------------

    def _notify(self, client: bytes, notification: messages.Notification) -> None:
        if listener := self.listeners.get(client):
            listener(notification)

    def _announce_leaders(self) -> None:
        names, self._changed_elections = self._changed_elections, {}
        for name in names:
            state = self._describe_leader(name)
            for client in self._followers.get(name, ()):
                self._notify(client, state)

    def _describe_leader(self, name: str) -> messages.LeaderState:
        for each in self._queues[name].holders if name in self._queues else ():
            return messages.LeaderState(
                name, each.to_holder(), each.client, each.number, each.value
            )
        return messages.LeaderState(name, None)

    def report_standing(self, client: bytes) -> None:
        """Send a listener everything that concerns it."""
        tickets = self.accounts[client].tickets.values() if client in self.accounts else ()
        counters, states = self.counters, [each.to_state() for each in tickets]
        self._notify(client, messages.Standing(counters.cluster, counters.doubtful_token, states))
        for name in dict.fromkeys(each.name for each in tickets if each.mode in FOLLOWING_MODES):
            self._notify(client, self._describe_leader(name))

    def _reset(self) -> None:
        self.observer.on_reset()
        for client in [*self.listeners]:
            self.report_standing(client)

    def _read_page(self, query: messages.Query) -> messages.Page:
        first, size = bisect_left(self._names, query.start), 0
        count = 1 if query.is_exact else limits.LOCK_PAGE_ROWS + 1
        rows: list[messages.LockRow] = []
        for name in self._names[first : first + count]:
            if not (name == query.start if query.is_exact else name.startswith(query.prefix)):
                break
            if size >= limits.LOCK_PAGE_ROWS:
                return messages.Page(query.number, rows, name, self.counters.token)
            rows.append(row := self._queues[name].to_row(name))
            size += 1 + len(row.holders) // 8 + (len(name) + len(row.value)) // 128
        return messages.Page(query.number, rows, None, self.counters.token)

    def list_parties(self, name: str) -> set[bytes]:
        """Return the clients that are waiting at a barrier."""
        return {each.client for each in self._barriers.get(name, ())}

    # -- snapshots ---------------------------------------------------------------------------------

    def snapshot(self) -> Iterator[bytes]:
        """Return the state as of this call, as records for `decode_rows`."""
        rows = [self.counters, *self.sessions.values(), *self._tickets.values()]
        starts = range(0, len(rows), ROWS_PER_RECORD)
        return iter([msgpack.encode(rows[start : start + ROWS_PER_RECORD]) for start in starts])

    def load(self, rows: Iterable[Row]) -> None:
        """Replace the state with the rows of a snapshot."""
        self.counters = Counters()
        self.sessions: dict[Key, SessionRecord] = {}
        self._tickets: OrderedDict[Key, Ticket] = OrderedDict()
        """All tickets, in the order in which they joined their queues."""
        self.accounts: dict[bytes, Account] = {}
        self._by_session: dict[Key, dict[Ticket, None]] = {}
        self._queues: dict[str, LockQueue] = {}
        self._names: list[str] = []
        """The keys of `_queues`, sorted."""
        self._followers: dict[str, Counter[bytes]] = {}
        self._barriers: dict[str, OrderedDict[Ticket, None]] = {}
        self._passed: OrderedDict[Ticket, None] = OrderedDict()
        self._remote_bytes = 0
        for row in rows:
            if isinstance(row, Ticket):
                self._add(row)
            elif isinstance(row, SessionRecord):
                self.sessions[row.client, row.number] = row
            else:
                self.counters = row
        self._reset()
