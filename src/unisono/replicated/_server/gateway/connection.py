"""One client's connection to a member."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from functools import partial
from math import inf

from msgspec.structs import replace

from unisono._base.errors import CsError, WireError
from unisono._base.levels import Levels, clean_release, describe_mismatch
from unisono._base.version import VERSION
from unisono._os.watched_socket import Socket
from unisono.replicated._client.remote import wire
from unisono.replicated._client.remote.link import Link
from unisono.replicated._server.gateway import limits
from unisono.replicated._server.gateway.budget import Budget
from unisono.replicated._server.gateway.host import Host
from unisono.replicated._server.gateway.identity import Identity
from unisono.replicated._server.gateway.reads import Reads
from unisono.replicated._server.gateway.writes import Writes
from unisono.replicated._server.queries import Query
from unisono.replicated._state.outcomes import encode_value


class Connection:
    """Reads a client's requests as fast as its budgets allow, and sends the replies."""

    def __init__(
        self,
        host: Host[Connection],
        stream: Socket,
        identity: Identity[Connection],
        pid: int | None,
        expiry_ns: int | None,
    ) -> None:
        """Start serving an authenticated client. `pid` is given if the kernel has reported it."""
        self.host = host
        self.identity = identity
        self.hello: wire.Hello | None = None
        """The client's first message. It has a scope only if the kernel confirms its `pid`."""
        self.expiry_ns = expiry_ns
        """When the client's certificate expires, which TLS only checks during the handshake."""
        self.reads = Reads(self)
        self.writes = Writes(self)
        self._pid = pid
        self._budget = Budget(limits.CONNECTION_SHARE)
        self._shared = identity.renewal_budget
        """The identity's budget that applies. It changes with the first request for data."""
        self._deferred: wire.FromClient | None = None
        """That request, while it waits for the other budget."""
        self._reads_after: Budget | None = None
        """The budget for which reading is waiting."""
        self._outbox: deque[bytes] = deque()
        self._outbox_bytes = 0
        self._is_status_due = self._has_written = False
        self._heard = -1, 0.0
        """The link's version at the last check, and the seconds since it changed."""
        on_drained = partial(host.expedite, self)
        self._link = Link(stream, self._read, self._on_closed, on_drained, self._metered)

    @property
    def is_open(self) -> bool:
        """Whether the client is still connected."""
        return self._link.is_open

    @property
    def is_busy(self) -> bool:
        """Whether a request other than a long poll is unanswered."""
        requests = self.reads.count + self.writes.count + self.writes.renewals
        return bool(requests or self.buffered_bytes)

    def create_query(self, kind: str, name: bytes) -> Query:
        """Return the context for a request."""
        who = self.identity
        query = Query(self.host.member, kind, name, who.name, is_privileged=who.is_privileged)
        query.charge, query.release = self.charge, self.reads.release
        return query

    def charge(self, seconds: float) -> None:
        """Record CPU time that this client has caused, possibly on every member."""
        if not self.identity.is_privileged:
            self._budget.charge(seconds)
            self._shared.charge(seconds)

    def _metered(self, work: Callable[[], object]) -> None:
        """Do work that costs only this member, which can tell whether others are waiting."""
        if self.identity.is_privileged:
            work()
            return
        started_at = self.host.cpu_time()
        work()
        seconds = self.host.cpu_time() - started_at
        self._budget.charge(seconds, self.host.connection_activity)
        self._shared.charge(seconds, self.host.identity_activity)

    # -- input -------------------------------------------------------------------------------------

    @property
    def _has_room(self) -> bool:
        reads, writes = self.reads, self.writes
        return (
            self._link.is_open
            and not self.is_congested
            and writes.count < limits.REQUESTS_IN_FLIGHT_MAX
            and reads.count + writes.renewals < limits.READS_IN_FLIGHT_MAX
            and reads.size + writes.size < limits.REQUEST_BYTES_IN_FLIGHT_MAX
        )

    def _read(self, *, has_turn: bool = False) -> None:
        """Handle a bounded number of frames, and stop reading while any have to wait."""
        is_due = not (self._budget.is_exhausted or (self._shared.is_contended and not has_turn))
        try:
            if is_due and self._handle_frames():
                self._link.set_reading(is_reading=True)
                return
        except WireError as error:
            self.host.counters["malformed_messages"] += 1
            self.refuse(CsError.MESSAGE_ERROR, str(error))
        self._link.set_reading(is_reading=False)
        self._schedule_read()

    def _handle_frames(self) -> bool:
        """Return True if no complete frame is left."""
        for _ in range(limits.FRAMES_PER_TURN_MAX):
            if not self._has_room or self._shared.is_held:
                break
            message, self._deferred = self._deferred, None
            if message is None:
                if (frame := self._link.core.decoder.next()) is None:
                    return True
                message = wire.decode_from_client(frame)
            if self._shared is not self.identity.budget and self._defer(message):
                break
            self._handle(message)
        return False

    def _defer(self, message: wire.FromClient) -> bool:
        if not isinstance(message, wire.Hello | wire.Ping | wire.Renew):
            self._shared = self.identity.budget
            self._deferred = message if self._shared.is_contended else None
        return self._deferred is not None

    def _schedule_read(self) -> None:
        has_answers = self.reads.ready and not self.is_congested
        has_input = not self._link.is_reading and self._has_room
        if self._reads_after is None and (has_answers or has_input):
            self._reads_after = self._budget if self._budget.is_exhausted else self._shared
            if self._reads_after.is_exhausted:
                self.host.counters["throttled_requests"] += 1
            self._reads_after.wait(self._on_read_turn)

    def _on_read_turn(self) -> None:
        has_turn, self._reads_after = self._reads_after is self._shared, None
        if self.reads.ready:
            self.flush()
        self._metered(partial(self._read, has_turn=has_turn))

    def _handle(self, message: wire.FromClient) -> None:
        if (self.hello is None) is not (type(message) is wire.Hello):
            raise WireError(f"unexpected message {type(message).__name__}")
        if type(message) is wire.Read or type(message) is wire.Write:
            self.host.connection_activity.record(self._budget)
            self.host.identity_activity.record(self.identity.budget)
        match message:
            case wire.Read():
                self.reads.start(message)
            case wire.Write():
                self.writes.write(message)
            case wire.Renew():
                self.writes.renew(message)
            case wire.Ping():
                self.reply(message.id, encode_value(None))
            case wire.Cancel():
                self.reads.cancel(message.id)
            case wire.OpenSession():
                self.writes.open_session(message)
            case wire.Resume():
                self.writes.resume(message)
            case wire.Hello():
                self._on_hello(message)

    def _on_hello(self, hello: wire.Hello) -> None:
        scope = hello.scope if hello.pid == self._pid else ""
        release = clean_release(hello.release)
        self.hello = replace(hello, pid=self._pid or hello.pid, scope=scope, release=release)
        if hello.version != wire.VERSION:
            supported = Levels(hello.version, hello.version)
            self._refuse_version("client protocol", wire.VERSION, supported, release)
        else:
            self.on_status()

    def _refuse_version(self, what: str, level: int, supported: Levels, release: str) -> None:
        """Close the connection with a reason that is worded for the client's process."""
        self.host.counters["incompatible_clients"] += 1
        reason = describe_mismatch(
            what,
            "the member",
            theirs=Levels(level, level),
            ours=supported,
            their_release=VERSION,
            our_release=release or "unknown",
        )
        self.refuse(CsError.VERSION, reason)

    # -- output ------------------------------------------------------------------------------------

    @property
    def is_congested(self) -> bool:
        """Whether the client has to read its replies before more are computed."""
        return self._outbox_bytes + self._link.core.unsent_bytes > limits.WRITE_BYTES

    def reply(self, request: int, value: bytes) -> None:
        """Queue a `Reply`."""
        self.send(wire.Reply(request, self.host.member.driver.position.index, value))

    def send(self, message: wire.FromMember) -> None:
        """Queue a message."""
        if self._link.is_open and self._outbox_bytes <= limits.BACKLOG_BYTES_MAX:
            self._outbox.append(frame := wire.encode_frame(message))
            self._outbox_bytes += len(frame)
            self.host.expedite(self)

    def on_status(self) -> None:
        """Send the member's status, or refuse a client that lacks the cluster's format level."""
        if (hello := self.hello) is None:
            return
        level = self.host.member.level
        if level and not hello.levels.supports(level):
            self._refuse_version("format", level, hello.levels, hello.release)
        else:
            self._is_status_due = True
            self.host.expedite(self)

    def flush(self) -> None:
        """Answer the reads that are ready, and write what the socket will take."""
        if self._outbox_bytes > limits.BACKLOG_BYTES_MAX:
            self.host.counters["slow_clients"] += 1
            self.close("the client has fallen too far behind")
        elif self._link.is_open:
            self._metered(self._write)
            self._schedule_read()
            self.reads.schedule_wakeups()

    def _write(self) -> None:
        link, outbox = self._link, self._outbox
        if self.reads.ready and not (self._budget.is_exhausted or self._shared.is_exhausted):
            self.reads.answer_ready()
        if link.is_writable and (outbox or self._is_status_due):
            if self._is_status_due:
                link.core.queue(self.host.status_frame)
            self._is_status_due, self._has_written = False, True
            while outbox:
                link.core.queue(outbox.popleft())
            self._outbox_bytes = 0
            link.flush()

    # -- supervision -------------------------------------------------------------------------------

    @property
    def buffered_bytes(self) -> int:
        """The approximate memory that the member holds for this client's input and output."""
        core = self._link.core
        held = self.reads.size + self._deferred_bytes
        return core.decoder.buffered_bytes + core.unsent_bytes + self._outbox_bytes + held

    @property
    def _deferred_bytes(self) -> int:
        match self._deferred:
            case wire.Write(runs=data) | wire.Read(arguments=data):
                return len(data)
            case _:
                return 0

    @property
    def _silence_seconds_max(self) -> float:
        if self.identity.is_privileged:
            return inf
        if self.hello is None:
            return limits.HELLO_SECONDS_MAX
        if self.buffered_bytes:
            return limits.SILENCE_SECONDS_MAX
        return limits.IDLE_SECONDS_MAX if self._pid is None else inf

    def check_liveness(self, seconds: float) -> None:
        """Close the connection if the client has been silent too long. Call it every `seconds`."""
        link, (version, silence) = self._link, self._heard
        is_kept_waiting = not link.is_reading and not link.core.unsent_bytes
        if is_kept_waiting and not self._has_written:
            self.on_status()  # its pings are not being read
            self.flush()
        self._has_written = False
        current = link.core.version if self.hello else -1
        silence = silence + seconds if current == version and not is_kept_waiting else 0.0
        self._heard = current, silence
        if silence and silence > self._silence_seconds_max:
            self.host.counters["silent_clients"] += 1
            self.close("the client is silent")

    def refuse(self, code: CsError, reason: str) -> None:
        """Tell the client why, if the socket has room for that, and close the connection."""
        if self._link.is_open:
            for frame in (*self._outbox, wire.encode_frame(wire.Refusal(code, reason))):
                self._link.core.queue(frame)
            self._link.flush()
            self.close(reason)

    def close(self, reason: str) -> None:
        """Close the connection. The client's session outlives it for a while."""
        self._link.close(reason)

    def _on_closed(self, _reason: str) -> None:
        self._outbox, self._outbox_bytes = deque(), 0
        if self._reads_after is not None:
            self._reads_after.cancel(self._on_read_turn)
        self.reads.close()
        self.writes.leave_session()
        self.host.on_closed(self)
