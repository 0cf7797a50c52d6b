"""A simulated process that drives a `ReplicaCore` the way `ReplicaDriver` does."""

from __future__ import annotations

from collections import Counter, deque
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from math import inf
from random import Random
from typing import Final, Protocol

from tests.simulation.replication.disk import Disk
from tests.simulation.replication.groups import Event, Groups, Message
from tests.simulation.replication.history import Request
from tests.simulation.replication.ledger import Ledger
from tests.simulation.replication.plan import Action
from tests.simulation.replication.system import Observer
from unisono._base.errors import CommitUnknown, StorageError
from unisono._base.ids import MS, SECOND
from unisono._base.limits import MIB
from unisono.replicated._log.protocol.configuration import ProcessId, Reconfiguration
from unisono.replicated._log.protocol.read_index import ReadIndex
from unisono.replicated._log.protocol.replica import Established, ReplicaCore
from unisono.replicated._log.protocol.settings import TICK_SECONDS, ReplicaSettings
from unisono.replicated._log.protocol.storage import Transaction
from unisono.testing._simulator.scheduler import Scheduler

EPOCH_NS: Final = 1_700_000_000 * SECOND
REACTION_NS: Final = MS // 10
WRITE_NS: Final = (MS // 5, MS // 2, MS, 4 * MS)
WRITE_RETRY_NS: Final = SECOND


class Environment(Protocol):
    """The part of the simulated cluster that its members use."""

    scheduler: Scheduler
    observer: Observer
    random: Random
    groups: Groups
    counters: Counter[str]
    log: Callable[[str], object]

    def send(self, message: Message) -> None:
        """Multicast a member's message."""

    def send_direct(self, source: int, target: int, data: bytes) -> None:
        """Send a datagram from one host to another."""


@dataclass(slots=True)
class Host:
    """What outlives a member's process."""

    number: int
    disk: Disk
    scheduler: Scheduler
    member: Member | None = None
    process_delay: float = 0
    disk_delay: float = 0
    is_full: bool = False
    clock_offset: float = 0

    def wall_time_ns(self) -> int:
        """Return the time on this host's clock."""
        return EPOCH_NS + self.scheduler.now + int(self.clock_offset * SECOND)


class Member:
    """One run of a member's process."""

    def __init__(
        self, cluster: Environment, host: Host, process: ProcessId, settings: ReplicaSettings
    ) -> None:
        self.process = process
        self.ledger = Ledger(partial(cluster.observer.on_ledger, host.number))
        self.core = ReplicaCore(settings, self.ledger, cluster.random.randbytes, host.wall_time_ns)
        self._reads = ReadIndex(self.core, partial(cluster.send_direct, host.number))
        self._cluster = cluster
        self._host = host
        self._inbox: deque[Event | None] = deque()
        """The events that the daemon has delivered. None stands for the loss of the connection."""
        self._transaction: Transaction | None = None
        self._is_alive = True
        self._is_scheduled = self._is_writing = self._has_written = False
        self._has_timer = self._is_tick_due = self._has_write_failed = False
        self._announced_view = 0
        if settings.is_durable:
            deque(self.core.state.load(host.disk.read()), maxlen=0)

    # -- input -------------------------------------------------------------------------------------

    def deliver(self, event: Event) -> None:
        """Queue an event from the daemon."""
        self._inbox.append(event)
        if not self._is_scheduled:
            self.wake()

    def deliver_direct(self, data: bytes, source: int) -> None:
        """Handle a datagram, which overtakes the queued events, unless the process hangs."""
        if self._host.process_delay != inf:
            self._reads.receive(data, source)

    def disconnect(self) -> None:
        """Lose the connection to the daemon, and some events that have not been read."""
        for _ in range(self._cluster.random.randint(0, len(self._inbox))):
            if self._inbox[-1] is not None:
                self._inbox.pop()
        self._inbox.append(None)
        self.wake()

    def submit(self, request: Request) -> None:
        """Submit a request, and report its response to the observer."""
        operations = {Action.WRITE: b"%d" % request.number, Action.LOCK: b"L%d" % request.number}
        operation = operations.get(request.action, b"")

        def respond(unknown: CommitUnknown | None) -> None:
            if unknown is None:
                ledger, view = self.ledger, self.core.state.executor.view
                token = ledger.tokens.get(operation, 0)
                self._cluster.observer.on_response(request, ledger.writes, token, view)
            elif self._is_alive:
                self._cluster.observer.on_unknown(request)

        self._read_directly(request)
        self.core.client.submit((operation,), respond)
        self.wake()

    def _read_directly(self, request: Request) -> None:
        """Precede a request of any kind with a read that bypasses the log, if that is allowed."""
        cluster = self._cluster
        if not self._inbox and cluster.groups.is_on_ring(self._host.number):
            self._reads.try_read(
                lambda _: cluster.observer.on_direct_read(request, self.ledger.writes)
            )

    def reconfigure(self, request: Reconfiguration | None) -> None:
        """Start or stop asking for a change of the voters."""
        self.core.reconfiguration = request
        if request is not None:
            self.core.propose_view()
            self.wake()

    def exit(self, *, is_clean: bool) -> None:
        """End the process. A transaction in progress is either completed or lost."""
        self._is_alive = False
        cluster, host = self._cluster, self._host
        cluster.groups.leave(self.process)
        cluster.counters.update(self.core.counters)
        if host.is_full or host.disk_delay == inf:
            return
        if (
            self._transaction
            and not self._has_written
            and (is_clean or cluster.random.random() < 0.5)
        ):
            host.disk.write(self._transaction)
        if is_clean:
            if self._transaction:
                self.core.on_stored()
            for transaction in self.core.close(MIB):
                host.disk.write(transaction)

    # -- the event loop ----------------------------------------------------------------------------

    def wake(self) -> None:
        """Schedule an iteration of the event loop, unless the process hangs."""
        delay = self._host.process_delay
        if not self._is_scheduled and delay != inf:
            self._is_scheduled = True
            self._cluster.scheduler.after(int(delay * SECOND) + REACTION_NS, self._iterate)

    def _iterate(self) -> None:
        if self._is_alive and self._host.process_delay != inf:
            try:
                self._handle_input()
            except StorageError as error:
                self.exit(is_clean=False)
                self._host.member = None
                self._cluster.observer.on_refused(self._host.number, str(error))
                return
            self._send()
            self._write()
        self._is_scheduled = False
        if self._is_alive and (self._inbox or self.core.state.can_execute):
            self.wake()

    def _handle_input(self) -> None:
        core, inbox = self.core, self._inbox
        if self._has_written:
            self._transaction, self._has_written, self._has_write_failed = None, False, False
            core.on_stored()
        has_flags = core.settings.has_safe_delivery
        for _ in range(min(len(inbox), self._cluster.random.choice((1, 4, 1_000, 1_000, 1_000)))):
            event = inbox.popleft()
            if event is None:
                core.on_gap()
                self._cluster.observer.on_disconnected(self._host.number)
            elif isinstance(event, Message):
                core.receive(
                    event.data or b"", event.sender, is_safe=event.is_safe or not has_flags
                )
                self._announce_view()
            else:
                self._log(f"group is {[host for host, _ in event.members]}")
                core.on_members(self.process, event.members)
        if self._is_tick_due:
            self._is_tick_due = False
            core.tick()
        if core.state.can_execute:
            core.execute()
        while core.events:
            result = core.events.popleft()
            self._log("in sync" if isinstance(result, Established) else result.reason)

    def _announce_view(self) -> None:
        view = self.core.view
        if view is not None and view.record.number != self._announced_view:
            self._announced_view = view.record.number
            voters = [int(voter.name) for voter in view.record.configuration.voters]
            self._cluster.observer.on_view(view.record.number, voters)

    def _send(self) -> None:
        core, cluster = self.core, self._cluster
        for data in core.take_messages():
            cluster.send(Message(self.process, data, is_safe=False))
        requests, is_safe = core.take_requests()
        for data in requests:
            cluster.send(Message(self.process, data, is_safe))
        if not self._has_timer and core.needs_tick:
            self._has_timer = True
            cluster.scheduler.after(int(TICK_SECONDS * SECOND), self._on_timer)

    def _on_timer(self) -> None:
        self._has_timer, self._is_tick_due = False, True
        self.wake()

    def _write(self) -> None:
        self._transaction = self._transaction or self.core.take_transaction()
        delay = self._host.disk_delay
        if self._transaction and not (self._is_writing or self._has_written or delay == inf):
            self._is_writing = True
            duration = int(delay * SECOND) + self._cluster.random.choice(WRITE_NS)
            self._cluster.scheduler.after(duration, self._finish_write, self._transaction)

    def _finish_write(self, transaction: Transaction) -> None:
        if not self._is_alive:
            return
        if self._host.is_full:
            if not self._has_write_failed:
                self._has_write_failed = True
                self.core.suspend()
            self._cluster.scheduler.after(WRITE_RETRY_NS, self._finish_write, transaction)
        else:
            self._host.disk.write(transaction)
            self._is_writing, self._has_written = False, True
        self.wake()

    def _log(self, text: str) -> None:
        self._cluster.log(f"{self._host.number}: {text}")
