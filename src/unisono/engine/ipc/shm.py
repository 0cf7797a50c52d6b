"""The libqb shared-memory transport, with one ring each for requests, replies and events.

Each request or event is announced by one byte on the set-up stream. One wake-up can therefore
consume many requests, and one `send` of n bytes announces n events. See libqb's lib/ipc_shm.c and
lib/ipcs.c.

The event ring holds only about one large message, and libqb does not announce that it has been
read. A client that dispatches once after each send would often find the ring empty although events
are queued, and could never make up for that. While a client has a backlog, its requests are
therefore clocked by its reads, as TCP's segments are by acknowledgements (Jacobson, "Congestion
Avoidance and Control", 1988): more are taken only after the event ring has been refilled.
"""

import socket
from collections import deque
from contextlib import suppress
from typing import Final

from unisono._base.ids import ClientId, Credentials
from unisono._base.log_events import LogEvent
from unisono.engine.ipc.connection import ConnectionOwner, QbConnection
from unisono.engine.ipc.directory import ConnectionDirectory, owner_of
from unisono.engine.ipc.shm_ring import Consumer, Producer, Ring, RingBroken, create_ring
from unisono.engine.limits import CLIENT_OUTPUT_BYTES_SLOW
from unisono.engine.wire.ipc import qb
from unisono.engine.wire.ipc.qb import FLOW_CRITICAL, FLOW_OPEN

REQUESTS_PER_BATCH_MAX: Final = 128
"""Maximum number of requests read from one client per event-loop iteration."""
CLOCKED_BACKLOG_BYTES: Final = CLIENT_OUTPUT_BYTES_SLOW // 2
"""Backlog above which a client's requests are clocked by its reads."""
REFILL_WAIT_SECONDS: Final = 0.1
"""Maximum time for which a request waits for the client to read."""
_WAKE_BYTES: Final = memoryview(bytes(4_096))


class ShmConnection(QbConnection):
    """A libqb connection over shared-memory rings."""

    descriptors = 9  # stream, pidfd, directory, two files per ring

    __slots__ = (
        "_unsent_wakeups",
        "_credit_bytes",
        "_refill_deadline",
        "_directory",
        "_events",
        "_is_awaiting_writable",
        "_announced",
        "_replies",
        "_requests",
        "_rings",
        "_pending_requests",
    )

    def __init__(
        self,
        owner: ConnectionOwner,
        stream: socket.socket,
        client: ClientId,
        credentials: Credentials,
        message_bytes_max: int,
    ) -> None:
        """Create the directory and the ring files. On OSError, nothing is left behind."""
        super().__init__(owner, stream, client, credentials, message_bytes_max)
        files_owner = owner_of(credentials)
        self._directory = ConnectionDirectory(credentials, stream.fileno())
        self._rings: list[Ring] = []
        try:
            for path in self.paths:
                ring = create_ring(
                    self._directory.fd, path.decode(), message_bytes_max, files_owner
                )
                self._rings.append(ring)
            self._directory.hand_over(files_owner)
        except OSError:
            self._release()
            raise
        self._requests = Consumer(self._rings[0])
        self._replies = Producer(self._rings[1])
        self._events = Producer(self._rings[2])
        self._announced = 0
        self._pending_requests: deque[memoryview] = deque()
        self._unsent_wakeups = 0
        self._is_awaiting_writable = False
        self._credit_bytes = 0
        """The request bytes that a backlogged client may submit before it has to read again."""
        self._refill_deadline: float | None = None
        """When to stop waiting for the client to read, or None if no request is waiting."""

    @property
    def kind(self) -> int:
        return qb.SHM

    @property
    def paths(self) -> tuple[bytes, bytes, bytes]:
        """The base names of the request, response and event rings."""
        base, name = self._directory.path, self.owner.service.name.lower()
        request, response, event = (
            f"{base}/qb-{channel}-{name}".encode() for channel in ("request", "response", "event")
        )
        return request, response, event

    def start(self) -> None:
        """Resume reading, starting with requests that were announced before `stop`."""
        self.owner.loop.add_reader(self.stream, self._on_stream)
        self._set_flow(FLOW_OPEN)
        if self._announced or self._pending_requests:
            self.owner.loop.call_soon(self._serve)

    def stop(self) -> None:
        """Stop reading and raise the flow-control level, so that libcpg rejects multicasts."""
        self.owner.loop.remove_reader(self.stream)
        self._set_flow(FLOW_CRITICAL)
        # libqb spins while the stream is full. Make room, so that the client returns to the check.
        with suppress(OSError):
            self._announced += len(self.stream.recv(REQUESTS_PER_BATCH_MAX))

    def flush(self) -> None:
        """Write queued events, then replies, until their rings are full."""
        taken_bytes = self.taken_bytes
        if self.events and (count := self._events.put(self.events)):
            self.pop_sent(self.events, count)
            self._unsent_wakeups += count
            self._send_wakeups()
        if self.replies:
            self.pop_sent(self.replies, self._replies.put(self.replies))
        if self.is_behind or self._refill_deadline is not None:
            self._add_credit(self.taken_bytes - taken_bytes)
        if self.events or self.replies:
            if not self.is_behind:
                self.mark_behind()
            self.owner.retry(self)
        else:
            self.is_behind = False

    def close(self) -> None:
        """Stop reading, clear the rings' reference counts to notify the client, and remove them."""
        self.owner.loop.remove_reader(self.stream)
        self.owner.loop.remove_writer(self.stream)
        for ring in self._rings:
            with suppress(RingBroken):
                ring.set_reference_count(0)
        self._release()
        self.stream.close()

    # -- internals ---------------------------------------------------------------------------------

    def _release(self) -> None:
        if self.zero_copy is not None:
            self.zero_copy.close()
        for ring in self._rings:
            ring.close()
        self._directory.remove()

    def _set_flow(self, level: int) -> None:
        with self.guard():
            self._rings[0].set_flow_control(level)

    def _on_stream(self) -> None:
        try:
            try:
                count = len(self.stream.recv(REQUESTS_PER_BATCH_MAX))
            except BlockingIOError:
                return
            except OSError:
                count = 0
            if count:
                self._announced += count
            elif self._announced:
                self._credit_bytes = 1  # it will never read again, so serve its last requests now
            else:
                self.fail(LogEvent.CLIENT_GONE, "client closed the connection")
                return
            self._serve()
        except Exception as error:  # noqa: BLE001  the guard drops only this client
            self.guard().on_error(error)

    def _serve(self) -> None:
        """Submit announced requests until none is left or the client may no longer be served."""
        owner, pending = self.owner, self._pending_requests
        try:
            while (pending or self._announced) and self.may_serve():
                if not pending:
                    if (committed := self._requests.committed) < self._announced:
                        self._cap_announced(committed)
                        continue
                    is_clocked = self.output_bytes > CLOCKED_BACKLOG_BYTES
                    if is_clocked and self._credit_bytes <= 0:
                        self._wait_for_refill()
                        break
                    pending.extend(self._requests.take(self._announced))
                    self._announced -= len(pending)
                    if is_clocked:
                        self._credit_bytes -= sum(map(len, pending))
                    if len(pending) > 1:
                        for _ in range(owner.handler.submit_run(self.client, pending)):
                            pending.popleft()
                        continue
                request = pending.popleft()
                self.submit(request, has_more=bool(pending or self._announced))
        except Exception as error:  # noqa: BLE001  the guard drops only this client
            self.guard().on_error(error)
        owner.end_batch()

    def _wait_for_refill(self) -> None:
        if self._refill_deadline is None:
            self._refill_deadline = self.owner.loop.time() + REFILL_WAIT_SECONDS

    def _add_credit(self, refilled_bytes: int) -> None:
        """Credit the client with what it has read, and serve the requests that waited for that."""
        credit_max, deadline = self.message_bytes_max // 2, self._refill_deadline
        self._credit_bytes = min(self._credit_bytes + refilled_bytes, credit_max)
        if deadline is None:
            return
        if self.output_bytes <= CLOCKED_BACKLOG_BYTES or self.owner.loop.time() >= deadline:
            self._credit_bytes = credit_max
        if self._credit_bytes > 0:
            self._refill_deadline = None
            self.owner.loop.call_soon(self._serve)

    def _cap_announced(self, committed: int) -> None:
        """Cap the announced count at the number of requests in the ring, and log the excess."""
        text = f"announced {self._announced} requests but wrote {committed}"
        self.owner.on_log(LogEvent.CLIENT_MISCOUNTED, self, text)
        self._announced = committed

    def _send_wakeups(self) -> None:
        """Send one wake-up byte per committed event, deferring any that the stream cannot take."""
        try:
            sent = self.stream.send(_WAKE_BYTES[: self._unsent_wakeups], socket.MSG_NOSIGNAL)
        except BlockingIOError:
            sent = 0
        self._unsent_wakeups -= sent
        if self._unsent_wakeups and not self._is_awaiting_writable:
            self._is_awaiting_writable = True
            self.owner.loop.add_writer(self.stream, self._on_writable)
        elif self._is_awaiting_writable and not self._unsent_wakeups:
            self._is_awaiting_writable = False
            self.owner.loop.remove_writer(self.stream)

    def _on_writable(self) -> None:
        with self.guard():
            self._send_wakeups()
