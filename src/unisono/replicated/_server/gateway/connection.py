"""One client's connection to a member."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial

from unisono._base.errors import CommitUnknown, CsError, WireError
from unisono._base.levels import Levels, clean_release, describe_mismatch
from unisono._base.version import VERSION
from unisono._os.watched_socket import Socket
from unisono.replicated._client.remote import wire
from unisono.replicated._client.remote.link import Link
from unisono.replicated._levels import NO_LEVEL
from unisono.replicated._limits import REMOTE_SESSIONS_MAX
from unisono.replicated._server.gateway import limits
from unisono.replicated._server.gateway.budget import Budget
from unisono.replicated._server.gateway.host import Host
from unisono.replicated._server.gateway.identity import Identity
from unisono.replicated._server.gateway.outbox import Outbox
from unisono.replicated._server.gateway.vetting import vet
from unisono.replicated._state.lock_messages import Notification
from unisono.replicated._state.operations import Attach, Forward, RequestImage, encode_operation
from unisono.replicated._state.remote_clients import derive_client_id


class Connection:
    """Passes a client's requests to the log, and queues the client's share of the feed."""

    def __init__(
        self,
        host: Host[Connection],
        stream: Socket,
        identity: Identity[Connection],
        pid: int | None,
        expiry_ns: int | None,
    ) -> None:
        """Start serving an authenticated client. `pid` is given if the kernel has reported it."""
        self.client = b""
        """The client's ID, once it has said hello."""
        self.attempt = 0
        self.identity = identity
        self.expiry_ns = expiry_ns
        """When the client's certificate expires, which TLS only checks during the handshake."""
        self.names: set[bytes] = set()
        """The objects that the client follows."""
        self.is_attached = False
        self._host = host
        self._session = host.member.session
        self._pid = pid
        self._scope = ""
        """The scope of the client's process ID, provided that the kernel has confirmed that ID."""
        self._levels, self._release = Levels(NO_LEVEL, NO_LEVEL), ""
        self._is_attaching = False
        self._budget = Budget(limits.CONNECTION_SHARE)
        self._in_flight = self._bytes_in_flight = 0
        self._reads_after: Budget | None = None
        """The budget for which reading is waiting."""
        self._outbox = Outbox()
        self._awaited_name: bytes | None = None
        """The large object whose snapshot is waiting for its turn."""
        self._writes_after: Budget | None = None
        self._is_status_due = False
        self._has_written = False
        self._heard = -1, 0.0
        """The link's version at the last check, and the seconds since it changed."""
        self._link = Link(stream, self._read, self._on_closed, self._schedule_write, self._metered)

    def charge(self, seconds: float) -> None:
        """Record CPU time that this client has caused."""
        self._budget.charge(seconds)
        self.identity.budget.charge(seconds)

    def _metered(self, work: Callable[[], object]) -> None:
        started_at = self._host.cpu_time()
        work()
        self.charge(self._host.cpu_time() - started_at)

    # -- input -------------------------------------------------------------------------------------

    @property
    def _has_room(self) -> bool:
        return (
            self._link.is_open
            and not self._outbox.has_snapshot
            and self._awaited_name is None
            and self._in_flight < limits.REQUESTS_IN_FLIGHT_MAX
            and self._bytes_in_flight < limits.REQUEST_BYTES_IN_FLIGHT_MAX
        )

    def _read(self, *, has_turn: bool = False) -> None:
        """Handle a bounded number of frames, and stop reading while any have to wait."""
        shared = self.identity.budget
        is_due = not (self._budget.is_exhausted or (shared.is_contended and not has_turn))
        try:
            for _ in range(limits.FRAMES_PER_TURN_MAX if is_due else 0):
                if not self._has_room or shared.is_held:
                    break
                if (frame := self._link.core.decoder.next()) is None:
                    self._link.set_reading(is_reading=True)
                    return
                self._handle(wire.decode_from_client(frame))
        except WireError as error:
            self._host.counters["malformed_messages"] += 1
            self.refuse(CsError.MESSAGE_ERROR, str(error))
        self._link.set_reading(is_reading=False)
        self._schedule_read()

    def _schedule_read(self) -> None:
        if self._reads_after is None and self._has_room and not self._link.is_reading:
            self._reads_after = self._budget if self._budget.is_exhausted else self.identity.budget
            if self._reads_after.is_exhausted:
                self._host.counters["throttled_requests"] += 1
            self._reads_after.wait(self._on_read_turn)

    def _on_read_turn(self) -> None:
        has_turn, self._reads_after = self._reads_after is self.identity.budget, None
        self._metered(partial(self._read, has_turn=has_turn))

    def _handle(self, message: wire.FromClient) -> None:
        match message:
            case wire.Submit() if self.is_attached:
                self._forward(message)
            case wire.Read(number) if self.is_attached:
                self._confirm_read(number)
            case wire.Ping() if self.client:
                self._send_status()
            case wire.Subscribe(name) if self.is_attached:
                self._subscribe(name)
            case wire.Unsubscribe(name) if self.is_attached:
                self._host.remove_follower(self, name)
            case wire.Goodbye() if self.is_attached:
                self._host.member.orphans.detach(self.client, self.attempt, is_final=True)
                self.is_attached = False
                self.close("the client has left")
            case wire.Hello() if not self.client:
                self._on_hello(message)
            case _:
                raise WireError(f"unexpected message {type(message).__name__}")

    def _on_hello(self, hello: wire.Hello) -> None:
        self._levels, self._release = hello.levels, clean_release(hello.release)
        if hello.version != wire.VERSION:
            self._refuse_version(
                "client protocol", wire.VERSION, Levels(hello.version, hello.version)
            )
            return
        if not self.check_level(self._session.catalog.level):
            return
        self.client, self.attempt = derive_client_id(hello.secret), hello.attempt
        self._scope = hello.scope if hello.pid == self._pid else ""
        self._pid = self._pid or hello.pid
        self._send_status()
        self.attach()

    def check_level(self, level: int) -> bool:
        """Refuse the client and return False if the cluster has a format level that it lacks."""
        if not level or self._levels.supports(level):
            return True
        self._refuse_version("format", level, self._levels)
        return False

    def _refuse_version(self, what: str, level: int, supported: Levels) -> None:
        """Close the connection with a reason that is worded for the client's process."""
        self._host.counters["incompatible_clients"] += 1
        reason = describe_mismatch(
            what,
            "the member",
            theirs=Levels(level, level),
            ours=supported,
            their_release=VERSION,
            our_release=self._release or "unknown",
        )
        self.refuse(CsError.VERSION, reason)

    def attach(self) -> None:
        """Commit the client's session, unless the request would just wait in the member's queue."""
        if self._is_attaching or not (self._link.is_open and self._session.is_synced):
            return
        self._is_attaching = True
        table = self._session.catalog.remote_clients
        is_greedy = self.identity.sessions > limits.SESSIONS_GUARANTEED
        if is_greedy and self.client not in table.rows and table.attached > REMOTE_SESSIONS_MAX / 2:
            self._refuse_session()
        else:
            self.identity.budget.charge(limits.SESSION_SECONDS)
            operation = Attach(
                self.client, self.attempt, self._pid or 0, self._levels.high, self._release
            )
            self._session.submit((encode_operation(operation),), self._on_attached)

    def _on_attached(self, _unknown: CommitUnknown | None) -> None:
        row = self._session.catalog.remote_clients.find(self.client, self.attempt)
        if row is None or row.gateway != self._session.client:
            self._refuse_session()
        elif not (self._link.is_open and self.check_level(self._session.catalog.level)):
            self._abandon_session()
        else:
            self.is_attached = True
            self._metered(partial(self._host.on_attached, self))  # it may have many tickets
            self._respond(wire.Welcome(row.number, row.registered, self._host.cluster_id))

    def _refuse_session(self) -> None:
        self._host.counters["refused_sessions"] += 1
        self.refuse(CsError.TRY_AGAIN, "the cluster has no room for another client")

    def _forward(self, request: wire.Submit) -> None:
        if self._session.is_stopping:
            self.close("the member has stopped")
            return
        data = b""
        if request.data:
            data = encode_operation(vetted := vet(request.data))
            if type(vetted) is RequestImage:  # it is answered later, on any member
                self.charge(self._measure(vetted.name) * limits.IMAGE_SECONDS_PER_BYTE)
        operation = encode_operation(Forward(self.client, self.attempt, request.number, data))
        size = len(data) + limits.REQUEST_OVERHEAD_BYTES
        self._session.submit((operation,), partial(self._on_executed, request.number, size))
        self._count_in_flight(1, size)

    def _measure(self, name: bytes) -> int:
        target = self._session.catalog.objects.get(name)
        return 0 if target is None else target.charged_bytes

    def _count_in_flight(self, count: int, size: int) -> None:
        self._in_flight += count
        self._bytes_in_flight += count * size
        self.identity.add_in_flight(count * size)

    def _confirm_read(self, number: int) -> None:
        if self._session.is_stopping:
            self.close("the member has stopped")
            return
        self._count_in_flight(1, limits.REQUEST_OVERHEAD_BYTES)
        self._session.read(partial(self._on_read, number))

    def _on_read(self, number: int, unknown: CommitUnknown | None) -> None:
        self._count_in_flight(-1, limits.REQUEST_OVERHEAD_BYTES)
        if unknown is not None:
            self.close("the read was not confirmed")
            return
        self._respond(wire.ReadOk(number))
        self._schedule_read()

    def _on_executed(self, number: int, size: int, _unknown: CommitUnknown | None) -> None:
        self.charge(self._host.take_execution_time(self.client, number))
        self._count_in_flight(-1, size)
        row = self._session.catalog.remote_clients.find(self.client, self.attempt)
        if row is None or row.number < number:
            self.close("the request was not executed")  # resuming the session sorts it out
            return
        self._respond(wire.Ack(number))
        self._schedule_read()

    def _subscribe(self, name: bytes) -> None:
        if len(self.names) >= wire.SUBSCRIPTIONS_MAX:
            raise WireError(f"too many open objects (maximum {wire.SUBSCRIPTIONS_MAX})")
        if self.identity.subscriptions >= limits.IDENTITY_SUBSCRIPTIONS_MAX:
            self._host.counters["excess_clients"] += 1
            self.refuse(CsError.NO_RESOURCES, f"{self.identity.name} has too many open objects")
        elif self._measure(name) < limits.LARGE_OBJECT_BYTES:
            self._start_snapshot(name)
        else:
            self._awaited_name = name
            self.identity.large_snapshots.wait(self._on_snapshot_turn)

    def _on_snapshot_turn(self) -> None:
        name, self._awaited_name = self._awaited_name, None
        assert name is not None
        self.identity.set_loading(self, is_loading=True)
        self._metered(partial(self._start_snapshot, name))

    def _start_snapshot(self, name: bytes) -> None:
        self._host.add_follower(self, name)
        self._outbox.add_snapshot(name, self._session.catalog.snapshot_of(name))
        self._cancel_write()
        self._schedule_write()

    # -- output ------------------------------------------------------------------------------------

    def send(self, frame: bytes) -> None:
        """Queue a frame that the client is not waiting for."""
        outbox = self._outbox
        outbox.items.append(frame)
        outbox.size += len(frame) + limits.FRAME_OVERHEAD_BYTES
        if self._writes_after is None or outbox.size > limits.BACKLOG_BYTES_MAX:
            self._schedule_write()

    def _respond(self, message: wire.FromMember) -> None:
        self.send(wire.encode_frame(message))
        if not self._outbox.has_snapshot:
            self._host.expedite(self)

    def on_status(self) -> None:
        """Tell the client that the member's status has changed."""
        if self.client:
            self._is_status_due = True
            self._schedule_write()
            self.attach()

    def _send_status(self) -> None:
        """Send the status ahead of the outbox, unless the client has other data to read."""
        if not self._link.core.unsent_bytes:
            self._link.core.queue(self._host.status_frame)
            self._has_written = True
            self._link.flush()

    def _schedule_write(self) -> None:
        if self._outbox.size > limits.BACKLOG_BYTES_MAX:
            self._outbox = Outbox()
            self._link.close_soon("the client has fallen too far behind")
            self._host.counters["slow_clients"] += 1
        is_due = self._outbox.items or self._is_status_due
        if is_due and self._writes_after is None and self._link.is_writable:
            host = self._host
            self._writes_after = host.snapshots if self._outbox.has_snapshot else host.fan_out
            self._writes_after.wait(self._on_write_turn, self.identity)

    def _cancel_write(self) -> None:
        if self._writes_after is not None:
            self._writes_after.cancel(self._on_write_turn, self.identity)
            self._writes_after = None

    def _on_write_turn(self) -> None:
        budget, self._writes_after = self._writes_after, None
        assert budget is not None
        started_at = self._host.cpu_time()
        self._write()
        budget.charge(self._host.cpu_time() - started_at)

    def on_lock_notification(self, notification: Notification) -> None:
        """Queue a notification of the lock table."""
        self._respond(wire.LockNotification(notification))

    def flush(self) -> None:
        """Write out of turn, because the client is waiting for a response."""
        if not self._outbox.has_snapshot:
            self._cancel_write()
            self._metered(self._write)

    def _write(self) -> None:
        link = self._link
        if link.is_writable:
            if self._is_status_due:
                link.core.queue(self._host.status_frame)
            self._is_status_due, self._has_written = False, True
            self._outbox.move_to(link.core)
            if not self._outbox.has_snapshot:
                self.identity.set_loading(self, is_loading=False)
            link.flush()
            self._schedule_write()
            self._schedule_read()

    # -- supervision -------------------------------------------------------------------------------

    @property
    def own_bytes(self) -> int:
        """The approximate memory that the member holds for this client alone."""
        core = self._link.core
        is_pinning = self._outbox.has_snapshot and core.unsent_bytes > 0
        buffers = core.decoder.buffered_bytes + core.unsent_bytes
        references = len(self._outbox.items) * limits.REFERENCE_BYTES
        return buffers + references + is_pinning * limits.SNAPSHOT_BYTES

    @property
    def stalled_bytes(self) -> int:
        """The size of the backlog, if it is waiting for the client rather than for the member."""
        return self._outbox.size if self._link.core.unsent_bytes else 0

    def check_liveness(self, seconds: float) -> None:
        """Close the connection if the client has been silent too long. Call it every `seconds`."""
        link, (version, silence) = self._link, self._heard
        is_kept_waiting = not link.is_reading and not link.core.unsent_bytes
        if is_kept_waiting and self.client and not self._has_written:
            self._send_status()  # its pings are not being read
        self._has_written = False
        current = link.core.version if self.client else -1
        silence = silence + seconds if current == version and not is_kept_waiting else 0.0
        self._heard = current, silence
        if silence > (limits.SILENCE_SECONDS_MAX if self.client else limits.HELLO_SECONDS_MAX):
            self._host.counters["silent_clients"] += 1
            self.close("the client is silent")

    def refuse(self, code: CsError, reason: str) -> None:
        """Tell the client why, if the socket has room for that, and close the connection."""
        self._link.core.queue(wire.encode_frame(wire.Refusal(code, reason)))
        self._link.flush()
        self.close(reason)

    def close(self, reason: str) -> None:
        """Close the connection. The client's session outlives it for a while."""
        self._link.close(reason)

    def _on_closed(self, _reason: str) -> None:
        self._outbox = Outbox()
        self._cancel_write()
        if self._reads_after is not None:
            self._reads_after.cancel(self._on_read_turn)
        self.identity.large_snapshots.cancel(self._on_snapshot_turn)
        self.identity.set_loading(self, is_loading=False)
        self._host.on_closed(self)
        if self.is_attached:
            self._abandon_session()

    def _abandon_session(self) -> None:
        if self._session.catalog.remote_clients.find(self.client, self.attempt):
            self.identity.on_abandoned()
            self._host.member.orphans.add(self.client, self.attempt)
            self._host.member.expiry.on_client_lost(self.client, self._scope, self._pid or 0)
