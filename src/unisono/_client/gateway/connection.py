"""One client's connection to a member."""

from __future__ import annotations

import asyncio
from collections import Counter, deque
from collections.abc import Iterator
from functools import partial
from typing import Final, Protocol

from msgspec import DecodeError
from msgspec.structs import replace

from unisono._base.errors import CommitUnknown, CsError, WireError
from unisono._client.aio.watched_socket import Socket
from unisono._client.gateway import limits
from unisono._client.remote import wire
from unisono._client.remote.link import Link
from unisono._os.wall_clock import wall_time
from unisono.replicated._aio.member import Member
from unisono.replicated._core.catalog import BUILTIN_TYPES
from unisono.replicated._core.operations import (
    Attach,
    Batch,
    Forward,
    Open,
    decode_operation,
    encode_operation,
)
from unisono.replicated._core.program import describe_program
from unisono.replicated._core.remote_clients import derive_client_id
from unisono.replicated._protocol.snapshot import cut_into_chunks

_BUILTIN_PROGRAMS: Final = frozenset(map(describe_program, BUILTIN_TYPES.values()))


class Host(Protocol):
    """The gateway, as its connections see it."""

    member: Member
    counters: Counter[str]

    def status(self) -> wire.Status:
        """Return the member's current status."""

    def schedule(self, connection: Connection, *, is_urgent: bool) -> None:
        """Arrange for `connection.flush` to be called."""

    def on_attached(self, connection: Connection) -> None:
        """Register a connection whose session has been committed."""

    def add_follower(self, connection: Connection, name: bytes) -> None:
        """Pass an object's entries to `connection` from now on."""

    def remove_follower(self, connection: Connection, name: bytes) -> None:
        """Undo `add_follower`."""

    def on_closed(self, connection: Connection) -> None:
        """Discard a connection."""


class Connection:
    """Passes a client's requests to the log, and queues the client's share of the feed."""

    def __init__(self, host: Host, stream: Socket, pid: int | None) -> None:
        """Start serving an authenticated client. `pid` is given if the kernel has reported it."""
        self.client = b""
        """The client's ID, once it has said hello."""
        self.attempt = 0
        self.names: set[bytes] = set()
        """The objects that the client follows."""
        self.is_attached = False
        self._host = host
        self._session = host.member.session
        self._pid = pid
        self._is_attaching = False
        self._outbox: deque[bytes | Iterator[bytes]] = deque()
        """Frames, and snapshots that are encoded only when their turn comes."""
        self._backlog_bytes = 0
        self._is_sending_snapshot = False
        self._in_flight = self._bytes_in_flight = 0
        self._is_reading_scheduled = False
        self._heard = -1, 0.0
        """The link's version at the last check, and the seconds since it changed."""
        self._link = Link(stream, self._read, self._on_closed, self._on_drained)

    # -- input -------------------------------------------------------------------------------------

    @property
    def _is_ready(self) -> bool:
        return (
            self._link.is_open
            and not self._is_sending_snapshot
            and self._in_flight < limits.REQUESTS_IN_FLIGHT_MAX
            and self._bytes_in_flight < limits.REQUEST_BYTES_IN_FLIGHT_MAX
        )

    def _read(self) -> None:
        """Handle a bounded number of frames, and stop reading while any have to wait."""
        self._is_reading_scheduled = False
        try:
            for _ in range(limits.FRAMES_PER_TURN_MAX):
                if not self._is_ready:
                    break
                if (frame := self._link.core.decoder.next()) is None:
                    self._link.set_reading(is_reading=True)
                    return
                self._handle(wire.decode_from_client(frame))
        except WireError as error:
            self._host.counters["malformed_messages"] += 1
            self.refuse(CsError.MESSAGE_ERROR, str(error))
        self._link.set_reading(is_reading=False)
        self._resume_reading()

    def _resume_reading(self) -> None:
        if self._is_ready and not self._is_reading_scheduled:
            self._is_reading_scheduled = True
            asyncio.get_running_loop().call_soon(self._read)

    def _handle(self, message: wire.FromClient) -> None:
        match message:
            case wire.Submit() if self.is_attached:
                self._forward(message)
            case wire.Ping() if self.client:
                self.send(wire.encode_frame(self._host.status()), is_urgent=True)
            case wire.Subscribe(name) if self.is_attached:
                self._subscribe(name)
            case wire.Unsubscribe(name) if self.is_attached:
                self._host.remove_follower(self, name)
                self.names.discard(name)
            case wire.Goodbye() if self.is_attached:
                self._host.member.orphans.detach(self.client, self.attempt, is_final=True)
                self.is_attached = False
                self.close("the client has left")
            case wire.Hello() if not self.client:
                self._on_hello(message)
            case _:
                raise WireError(f"unexpected message {type(message).__name__}")

    def _on_hello(self, hello: wire.Hello) -> None:
        if hello.version != wire.VERSION:
            versions = f"version {hello.version} of the protocol, and the member {wire.VERSION}"
            self.refuse(CsError.VERSION, f"the client speaks {versions}: upgrade the older one")
            return
        self.client, self.attempt = derive_client_id(hello.secret), hello.attempt
        self._pid = self._pid or hello.pid
        self.send(wire.encode_frame(self._host.status()), is_urgent=True)
        self.attach()

    def attach(self) -> None:
        """Commit the client's session, unless the request would just wait in the member's queue."""
        if self.client and not self._is_attaching and self._session.is_synced:
            self._is_attaching = True
            operation = Attach(self.client, self.attempt, self._pid or 0)
            self._session.submit((encode_operation(operation),), self._on_attached)

    def _on_attached(self, _unknown: CommitUnknown | None) -> None:
        row = self._session.catalog.remote_clients.find(self.client, self.attempt)
        if row is None or row.gateway != self._session.client:
            self.refuse(CsError.TRY_AGAIN, "the cluster has no room for another client")
        elif not self._link.is_open:
            self._host.member.orphans.add(self.client, self.attempt)
        else:
            self.is_attached = True
            self._host.on_attached(self)
            self.send(wire.encode_frame(wire.Welcome(row.number, row.registered)), is_urgent=True)

    def _forward(self, request: wire.Submit) -> None:
        if self._session.is_stopping:
            self.close("the member has stopped")
            return
        data = request.data and _vet(request.data)
        operation = encode_operation(Forward(self.client, self.attempt, request.number, data))
        self._in_flight += 1
        self._bytes_in_flight += len(data)
        self._session.submit((operation,), partial(self._on_executed, request.number, len(data)))

    def _on_executed(self, number: int, size: int, _unknown: CommitUnknown | None) -> None:
        was_ready = self._is_ready
        self._in_flight -= 1
        self._bytes_in_flight -= size
        row = self._session.catalog.remote_clients.find(self.client, self.attempt)
        if row is None or row.number < number:
            self.close("the request was not executed")  # resuming the session sorts it out
            return
        self.send(wire.encode_frame(wire.Ack(number)), is_urgent=True)
        if not was_ready:
            self._resume_reading()

    def _subscribe(self, name: bytes) -> None:
        if len(self.names) >= limits.SUBSCRIPTIONS_MAX:
            raise WireError(f"too many open objects (maximum {limits.SUBSCRIPTIONS_MAX})")
        self.names.add(name)
        self._host.add_follower(self, name)
        self._is_sending_snapshot = True
        self._outbox.append(_frame_snapshot(name, self._session.catalog.snapshot_of(name)))
        self._host.schedule(self, is_urgent=False)

    # -- output ------------------------------------------------------------------------------------

    def send(self, frame: bytes, *, is_urgent: bool = False) -> None:
        """Queue a frame. It is urgent if the client is waiting for it."""
        self._outbox.append(frame)
        self._backlog_bytes += len(frame)
        self._host.schedule(self, is_urgent=is_urgent and not self._is_sending_snapshot)

    def flush(self) -> None:
        """Write the next part of the outbox, unless the previous one has not been taken yet."""
        core, outbox = self._link.core, self._outbox
        if self._backlog_bytes > limits.BACKLOG_BYTES_MAX:
            self._host.counters["slow_clients"] += 1
            self.close("the client has fallen too far behind")
        if core.unsent_bytes or not self._link.is_open:
            return
        while outbox and core.unsent_bytes < limits.WRITE_BYTES:
            if isinstance(item := outbox[0], bytes):
                self._backlog_bytes -= len(item)
                core.queue(item)
                outbox.popleft()
            elif frame := next(item, b""):
                core.queue(frame)
            else:
                outbox.popleft()
                self._is_sending_snapshot = False
                self._resume_reading()
        self._link.flush()
        if not core.unsent_bytes:
            self._on_drained()

    def _on_drained(self) -> None:
        if self._outbox:
            self._host.schedule(self, is_urgent=False)

    # -- closing -----------------------------------------------------------------------------------

    def check_liveness(self, seconds: float) -> None:
        """Close the connection if the client has been silent too long. Call it every `seconds`."""
        version, silence = self._heard
        current = self._link.core.version if self.client else -1
        is_kept_waiting = self._in_flight and not self._is_ready
        silence = silence + seconds if current == version and not is_kept_waiting else 0.0
        self._heard = current, silence
        if silence > (limits.SILENCE_SECONDS_MAX if self.client else limits.HELLO_SECONDS_MAX):
            self._host.counters["silent_clients"] += 1
            self.close("the client is silent")

    def refuse(self, code: CsError, reason: str) -> None:
        """Tell the client why, if the socket has room for that, and close the connection."""
        if self._link.is_open:
            self._link.core.queue(wire.encode_frame(wire.Refusal(code, reason)))
            self._link.flush()
            self.close(reason)

    def close(self, reason: str) -> None:
        """Close the connection. The client's session outlives it for a while."""
        self._link.close(reason)

    def _on_closed(self, _reason: str) -> None:
        self._outbox.clear()
        self._host.on_closed(self)
        if self.is_attached:
            self._host.member.orphans.add(self.client, self.attempt)


def _vet(data: bytes) -> bytes:
    """Return a client's operation as it is to be logged. Raises WireError if it is not allowed."""
    try:
        operation = decode_operation(data)
    except (DecodeError, UnicodeDecodeError, RecursionError) as error:
        raise WireError(f"malformed operation: {error}") from error
    if type(operation) is Batch:  # the cluster must not depend on the clocks of its clients
        return encode_operation(replace(operation, time_ns=wall_time()))
    if type(operation) is Open and operation.is_builtin:
        if operation.program not in _BUILTIN_PROGRAMS:
            raise WireError("the client's built-in types differ: use the same release of Unisono")
    return data


def _frame_snapshot(name: bytes, records: Iterator[bytes]) -> Iterator[bytes]:
    for chunk in cut_into_chunks(records, limits.WRITE_BYTES):
        yield wire.encode_frame(wire.SnapshotChunk(name, chunk))
    yield wire.encode_frame(wire.SnapshotChunk(name, b""))
