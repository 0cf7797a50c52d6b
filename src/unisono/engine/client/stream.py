"""The sans-I/O client of the stream protocol, which sends messages to unisonod in batches.

A batch is closed before it would exceed 32 kB, and a larger message forms a batch of its own.
`unisono.engine.wire.stream_protocol` defines the format.
"""

from abc import abstractmethod
from bisect import bisect_right
from collections import deque
from collections.abc import Sequence
from itertools import accumulate, dropwhile, islice
from typing import Final, assert_never, cast

from unisono._base.errors import WireError
from unisono._base.ids import Buffer
from unisono._base.limits import BATCH_BYTES_MAX, CLIENT_UNSENT_BYTES_MAX, MESSAGE_BYTES_MAX
from unisono.engine.client.core import AddResult, Core, MemberEntry, State, as_bytes, too_big_error
from unisono.engine.client.receive_buffer import ReceiveBuffer
from unisono.engine.values import GroupMember, Ring
from unisono.engine.wire import stream_protocol
from unisono.engine.wire.stream_protocol import (
    BATCH_HEADER_BYTES,
    BATCH_WORD_BYTES,
    count_batch,
    encode_batch,
    single_payload_header,
)

_BATCH_CAPACITY: Final = BATCH_BYTES_MAX - BATCH_HEADER_BYTES
"""The space in a batch for payloads and their end offsets."""
_BUFFERED: Final = AddResult.BUFFERED
_ADD_MANY_MAX: Final = 8_192
"""The maximum number of messages that one call of `add_many` considers."""
_PIECES_MAX: Final = 256
"""The maximum number of buffers per `sendmsg` call. IOV_MAX is 1024."""
_DATAGRAMS_UNSENT_BYTES_MAX: Final = 4 * CLIENT_UNSENT_BYTES_MAX
"""The backlog at which datagrams are dropped."""
_COPY_BYTES_MAX: Final = 4_096
"""Payloads shorter than this are concatenated with their header; longer ones are not copied."""


class BatchingCore(Core):
    """The part of the stream protocol that does not depend on frames: batches and records."""

    __slots__ = ("_append", "_pending", "_safe", "_space", "has_relay", "unsent_bytes")

    def __init__(self) -> None:
        super().__init__()
        self.unsent_bytes = 0
        """The number of bytes ready to be sent, excluding the open batch."""
        self.has_relay = False
        """Whether the daemon relays this replica's datagrams."""
        self._pending: list[bytes] = []
        self._append = self._pending.append
        self._space = -1
        """The largest payload that fits in the open batch. Negative if no batch is open."""
        self._safe = False

    @abstractmethod
    def _close_batch(self) -> None:
        """Move the open batch, if any, to the output."""

    @abstractmethod
    def _queue_query(self, request_id: int, what: int, argument: bytes) -> None: ...

    def finish(self) -> None:
        """Close the open batch, if any, and add it to the output."""
        if self._pending:
            self._close_batch()

    def add(self, data: Buffer, safe: bool = False) -> AddResult:
        """Queue one message, appending it to the open batch if it fits."""
        # Hot path. No state check is needed: `_space` is negative unless the group is joined.
        if safe is self._safe and type(data) is bytes:
            space = self._space - len(data)
            if space >= 0:
                self._space = space - BATCH_WORD_BYTES
                self._append(data)
                return _BUFFERED
        return self._open_batch(as_bytes(data), safe)

    def _open_batch(self, data: bytes, safe: bool) -> AddResult:
        """Start a new batch with a message that cannot be appended to the open one."""
        if self.state is not State.JOINED:
            self._check_joined()
        if len(data) > MESSAGE_BYTES_MAX:
            raise too_big_error(len(data))
        if self.unsent_bytes >= CLIENT_UNSENT_BYTES_MAX:
            return AddResult.REFUSED
        added = AddResult.FULL if self._pending else AddResult.FIRST
        self.finish()
        self._safe = safe
        self._append(data)
        self._space = _BATCH_CAPACITY - len(data) - 2 * BATCH_WORD_BYTES
        if self._space >= 0:
            return added
        self._close_batch()
        return AddResult.FULL

    def add_many(self, payloads: Sequence[Buffer], start: int, safe: bool = False) -> int:
        """Queue messages from index `start` until the buffer is full, and return the next index.

        The sizes are checked first, so this call queues nothing if it raises TOO_BIG.
        """
        self._check_joined()
        chunk = payloads[start : start + _ADD_MANY_MAX]
        all_bytes = set(map(type, chunk)) == {bytes}
        messages = cast(list[bytes], chunk) if all_bytes else list(map(as_bytes, chunk))
        sizes = list(map(len, messages))
        if max(sizes, default=0) > MESSAGE_BYTES_MAX:
            raise too_big_error(max(sizes))
        if safe is not self._safe:
            self._close_batch()
            self._safe = safe
        space = self._space + BATCH_WORD_BYTES if self._pending else _BATCH_CAPACITY
        total = sum(sizes) + BATCH_WORD_BYTES * len(sizes)
        if 0 < total <= space and self.unsent_bytes < CLIENT_UNSENT_BYTES_MAX:
            # Common case: everything fits in the open batch, so no running totals are needed.
            self._pending += messages
            self._space = space - total - BATCH_WORD_BYTES
            return start + len(messages)
        ends = list(accumulate(map(BATCH_WORD_BYTES.__add__, sizes)))
        taken = previous = 0
        while taken < len(messages) and self.unsent_bytes < CLIENT_UNSENT_BYTES_MAX:
            space = self._space + BATCH_WORD_BYTES if self._pending else _BATCH_CAPACITY
            stop = bisect_right(ends, previous + space, lo=taken)
            if stop == taken and not self._pending:
                stop = taken + 1
            if stop > taken:
                self._pending += messages[taken:stop]
                self._space = space - (ends[stop - 1] - previous) - BATCH_WORD_BYTES
                taken, previous = stop, ends[stop - 1]
            if taken < len(messages):
                self._close_batch()
        return start + taken

    def fail(self, reason: str) -> None:
        """Mark the connection as lost, and disable the fast path in `add`."""
        super().fail(reason)
        self._space = -1

    def _queued_count(self) -> int:
        return self.commits.sent + len(self._pending)

    def _declare_replica(self) -> None:
        self._queue_query(0, stream_protocol.QueryType.REPLICA, stream_protocol.RELAY_OFFER)

    def request_status(self, *, diagnosis: bool = False) -> int:
        """Queue a status query, whose response is JSON, and return its request ID."""
        request_id = self._new_request_id()
        argument = stream_protocol.WITH_DIAGNOSIS if diagnosis else b""
        self._queue_query(request_id, stream_protocol.QueryType.STATUS, argument)
        return request_id

    def request_vote(self, quorum: int) -> int:
        """Queue a VOTE query and return its request ID."""
        request_id = self._new_request_id()
        self._queue_query(request_id, stream_protocol.QueryType.VOTE, bytes([quorum]))
        return request_id

    def request_members(self, name: bytes) -> int:
        """Queue a query for a group's members and return its request ID."""
        request_id = self._new_request_id()
        self._queue_query(request_id, stream_protocol.QueryType.MEMBERS, name)
        return request_id

    def decode_members(self, body: bytes) -> tuple[GroupMember, ...]:
        """Decode the response to a membership query, which has the body of a VIEW frame."""
        view = stream_protocol.decode_view_body(memoryview(body))
        return tuple(self._intern_member(entry.node_id, entry.pid) for entry in view.members)

    def _on_record(self, event: stream_protocol.ToClient) -> None:
        match event:
            case stream_protocol.Batch(node_id, pid, batch, transitional):
                self._on_batch(node_id, pid, batch, transitional)
            case stream_protocol.View(members, joined, remaining, quorate):
                parts = (
                    [MemberEntry(*entry) for entry in part] for part in (members, joined, remaining)
                )
                self._on_view(*parts, quorate=quorate)
            case stream_protocol.Ring(ring, nodes):
                self._on_ring(Ring(ring, tuple(nodes)))
            case stream_protocol.Reply(_, error):
                self._on_reply(error)
            case stream_protocol.Answer(0, _, stream_protocol.RELAY_OFFER):
                self.has_relay = True
            case stream_protocol.Answer(request_id, error, body):
                self._on_response(request_id, error, bytes(body))
            case stream_protocol.Progress():
                pass  # this core sends no request that reports progress
            case stream_protocol.Welcome(_, node_id, pid, _):
                self._on_handshake(node_id, pid)
            case stream_protocol.Incompatible(daemon):
                self.incompatible_daemon = daemon
            case _:
                assert_never(event)


class StreamCore(BatchingCore):
    """The state of a stream-protocol connection. It implements `SocketCore`."""

    __slots__ = (
        "_input",
        "_output",
        "_sent_bytes",
        "_start",
        "datagrams",
        "received_counts",
        "sent_counts",
        "space",
    )

    def __init__(self) -> None:
        super().__init__()
        self.sent_counts: list[int] = []
        """Results of `sendmsg` that `sent` has yet to process."""
        self.received_counts: list[int] = []
        """Results of `recv_into` that `received` has yet to process."""
        self.datagrams: list[tuple[bytes, tuple[int, int]]] = []
        """The datagrams of the last read, with their senders. The driver removes them."""
        self._output: deque[Buffer] = deque()
        self._start = 0
        """The offset of the unsent part within the first output buffer."""
        self._sent_bytes = 0
        """The number of bytes that have been sent but not yet removed from the output."""
        self._input = ReceiveBuffer()
        self.space = self._input.space
        """Returns the buffer for the next read. It must not be called while `has_frames` is true.
        """

    # -- sending -----------------------------------------------------------------------------------

    def output(self) -> list[Buffer]:
        """Return the next buffers to send. The driver reports its progress with `sent`."""
        pieces = list(islice(self._output, _PIECES_MAX))
        if self._start:
            pieces[0] = memoryview(pieces[0])[self._start :]
        return pieces

    def sent(self, count: int = 0) -> None:
        """Discard `count` bytes of output, in addition to those recorded in `sent_counts`."""
        counts, output = self.sent_counts, self._output
        self._sent_bytes += count
        while counts:
            self._sent_bytes += counts[-1]
            counts.pop()
        while self._sent_bytes:
            remaining = len(output[0]) - self._start
            if self._sent_bytes < remaining:
                self.unsent_bytes -= self._sent_bytes
                self._start += self._sent_bytes
                self._sent_bytes = 0
            else:
                self.unsent_bytes -= remaining
                self._sent_bytes -= remaining
                self._start = 0
                output.popleft()

    def start_handshake(self) -> None:
        """Queue a HELLO frame."""
        self._queue_frame(stream_protocol.encode_hello())

    def _queue_frame(self, frame: Buffer) -> None:
        length = len(frame)
        self.unsent_bytes += length
        self._output.append(frame)

    def _queue_query(self, request_id: int, what: int, argument: bytes) -> None:
        self._queue_frame(stream_protocol.encode_query(request_id, what, argument))

    def add_datagram(self, target: tuple[int, int], data: bytes) -> None:
        """Queue a datagram for a member, unless the daemon has no relay or is not reading."""
        if self.has_relay and self.unsent_bytes < _DATAGRAMS_UNSENT_BYTES_MAX:
            length = stream_protocol.DATAGRAM_FRAME.size + len(data)
            self.unsent_bytes += length
            self._output.append(
                stream_protocol.DATAGRAM_FRAME.pack(length, stream_protocol.DATAGRAM_KIND, *target)
                + data
            )

    def _queue_join(self) -> None:
        self._queue_frame(stream_protocol.encode_join(self.name, rings=self._rings))

    def _queue_leave(self) -> None:
        self._close_batch()
        self._queue_frame(stream_protocol.encode_leave())

    def _close_batch(self) -> None:
        self._space = -1
        pending = self._pending
        if not pending:
            return
        if len(pending) == 1:
            start, payloads = single_payload_header(len(pending[0])), pending[0]
        else:
            start, payloads = b"", encode_batch(pending)
        head = stream_protocol.send_header(len(start) + len(payloads), safe=self._safe) + start
        length, count = len(head) + len(payloads), len(pending)
        frame: tuple[Buffer, ...]
        # Only the second buffer of a frame is a memoryview; `_take_unsent` relies on this.
        if len(payloads) < _COPY_BYTES_MAX:
            frame = (head + payloads,)
        else:
            frame = (head, memoryview(payloads))
        empty: list[bytes] = []
        self._pending, self._append = empty, empty.append
        self.commits.sent += count
        self.unsent_bytes += length
        self._output.extend(frame)

    def _take_unsent(self, previous: Core) -> None:
        assert isinstance(previous, StreamCore), "the protocol must not change on reconnect"
        previous.sent()
        previous.finish()
        # Drop the remainder of a partly sent frame.
        pieces = islice(previous._output, 1 if previous._start else 0, None)
        unsent = b"".join(dropwhile(lambda piece: isinstance(piece, memoryview), pieces))
        for frame in stream_protocol.split_frames(memoryview(unsent))[0]:
            if frame[stream_protocol.KIND_OFFSET] == stream_protocol.DATAGRAM_KIND:
                continue
            sent = stream_protocol.decode_to_daemon(frame)
            if isinstance(sent, stream_protocol.Send):
                self._queue_frame(bytes(frame))
                self.commits.sent += count_batch(sent.batch)
                previous.commits.sent -= count_batch(sent.batch)

    # -- receiving ---------------------------------------------------------------------------------

    @property
    def has_frames(self) -> bool:
        """Whether an interrupted `received` has to be called again before the next read."""
        return bool(self.received_counts or self._input.frames)

    def received(self, count: int = 0) -> bool:
        """Process the bytes that were read into `space`, and return True if waiters must wake.

        Args:
            count: The number of bytes read, or 0 to take it from `received_counts`.

        Raises:
            WireError: If a frame is malformed.
        """
        buffer = self._input
        if count:
            self.received_counts.append(count)
        if self.received_counts:
            buffer.add(self.received_counts)
        frames = buffer.frames
        if not frames:
            return False
        handled = self._handled
        for frame in frames[handled:] if handled else frames:
            if (
                self.has_relay
                and frame[stream_protocol.KIND_OFFSET] == stream_protocol.DATAGRAM_KIND
            ):
                self._on_datagram(frame)
            elif (batch := stream_protocol.split_batch(frame)) is None:
                self._on_record(stream_protocol.decode_to_client(frame))
            else:
                self._on_batch(*batch)
            handled += 1
            self._handled = handled
        self.version += 1
        self._handled, buffer.frames = 0, []
        return handled > len(self.datagrams)

    def _on_datagram(self, frame: memoryview) -> None:
        if not (data := bytes(frame[stream_protocol.DATAGRAM_FRAME.size :])):
            raise WireError(f"DATAGRAM frame of {len(frame)} bytes has no payload")
        _, _, node, pid = stream_protocol.DATAGRAM_FRAME.unpack_from(frame)
        self.datagrams.append((data, (node, pid)))
