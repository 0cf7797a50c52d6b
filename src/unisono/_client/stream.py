"""The stream protocol, client side: batches of messages to our own daemon.

Interface:   the stream protocol, client side (wire.stream_protocol).
See also:    our daemon.
Invariants:  a batch is closed before it grows beyond 32 kB; a larger message is its own batch.
"""

from bisect import bisect_right
from collections import deque
from collections.abc import Sequence
from itertools import accumulate, dropwhile, islice
from typing import Final, assert_never, cast

from unisono._base.errors import CsError
from unisono._base.limits import BATCH_BYTES_MAX, CLIENT_UNSENT_BYTES_MAX, MESSAGE_BYTES_MAX
from unisono._base.ring_interface import Buffer
from unisono._base.values import Member, Ring
from unisono._base.wire import stream_protocol
from unisono._base.wire.batch import (
    HEADER_BYTES,
    WORD_BYTES,
    count_batch,
    encode_batch,
    encode_sole,
)
from unisono._client.core import Added, Core, Entry, State, as_bytes, too_big
from unisono._client.receive_buffer import ReceiveBuffer

_SPACE: Final = BATCH_BYTES_MAX - HEADER_BYTES
"""Bytes of a batch for payloads and their end offsets."""
_BUFFERED: Final = Added.BUFFERED
_MANY_MAX: Final = 8_192
"""Messages looked at in one step of `add_many`."""
_PIECES_MAX: Final = 256
"""Pieces of one gathering write (ours; IOV_MAX is 1024)."""
_COPY_BYTES_MAX: Final = 4_096
"""What is shorter is copied behind its header; what is not is a piece of its own."""


class StreamCore(Core):
    """A connection to our daemon."""

    __slots__ = (
        "_append",
        "_gone",
        "_intake",
        "_output",
        "_pending",
        "_safe",
        "_space",
        "_start",
        "received_counts",
        "sent_counts",
        "space",
        "unsent_bytes",
    )

    def __init__(self) -> None:
        super().__init__()
        self.unsent_bytes = 0
        """Bytes that are to be sent, without the batch at hand."""
        self.sent_counts: list[int] = []
        """What `sendmsg` said, for drivers that may be interrupted; then they call `sent`."""
        self.received_counts: list[int] = []
        """What `recv_into` said, likewise; then they call `received`."""
        self._output: deque[Buffer] = deque()
        self._start = 0
        """Where the unsent part of the first piece begins."""
        self._gone = 0
        """Bytes that were sent and are still to be taken off the output."""
        self._pending: list[bytes] = []
        self._append = self._pending.append
        self._space = -1
        """Bytes for the next payload in the batch at hand; negative: no batch is open."""
        self._safe = False
        self._intake = ReceiveBuffer()
        self.space = self._intake.space
        """Where the driver puts the next bytes that come; then it calls `received`.

        Not while `has_frames`: `received` has to handle those first.
        """

    # -- out ---------------------------------------------------------------------------------------

    def finish(self) -> None:
        """Finish the batch at hand: it is to be sent, too."""
        if self._pending:
            self._close_batch()

    def output(self) -> list[Buffer]:
        """The next pieces to be sent; the driver says by `sent` how far it came."""
        pieces = list(islice(self._output, _PIECES_MAX))
        if self._start:
            pieces[0] = memoryview(pieces[0])[self._start :]
        return pieces

    def sent(self, count: int = 0) -> None:
        """The first `count` bytes of `output` are gone, and what `sent_counts` says."""
        counts, output = self.sent_counts, self._output
        self._gone += count
        while counts:
            self._gone += counts[-1]
            counts.pop()
        while self._gone:
            left = len(output[0]) - self._start
            if self._gone < left:
                self.unsent_bytes -= self._gone
                self._start += self._gone
                self._gone = 0
            else:
                self.unsent_bytes -= left
                self._gone -= left
                self._start = 0
                output.popleft()

    def greet(self) -> None:
        """HELLO."""
        self._put_out(stream_protocol.encode_hello())

    def _put_out(self, frame: Buffer) -> None:
        length = len(frame)
        self.unsent_bytes += length
        self._output.append(frame)

    def _put_join(self) -> None:
        self._put_out(stream_protocol.encode_join(self.name, rings=self._rings))

    def _put_leave(self) -> None:
        self._close_batch()
        self._put_out(stream_protocol.encode_leave())

    def add(self, data: Buffer, safe: bool = False) -> Added:
        """Queue one message."""
        # The hot path of the library: `_space` is negative unless a batch is open and we joined.
        if safe is self._safe and type(data) is bytes:
            space = self._space - len(data)
            if space >= 0:
                self._space = space - WORD_BYTES
                self._append(data)
                return _BUFFERED
        return self._open_batch(as_bytes(data), safe)

    def _open_batch(self, data: bytes, safe: bool) -> Added:
        """Queue a message that does not go into the batch at hand."""
        if self.state is not State.JOINED:
            self._check_joined()
        if len(data) > MESSAGE_BYTES_MAX:
            raise too_big(len(data))
        if self.unsent_bytes >= CLIENT_UNSENT_BYTES_MAX:
            return Added.REFUSED
        added = Added.FULL if self._pending else Added.FIRST
        self.finish()
        self._safe = safe
        self._append(data)
        self._space = _SPACE - len(data) - 2 * WORD_BYTES
        if self._space >= 0:
            return added
        self._close_batch()
        return Added.FULL

    def add_many(self, payloads: Sequence[Buffer], start: int, safe: bool = False) -> int:
        """Queue messages up to the bound of what may be unsent; nothing if one is too big."""
        self._check_joined()
        some = payloads[start : start + _MANY_MAX]
        plain = set(map(type, some)) == {bytes}
        messages = cast(list[bytes], some) if plain else list(map(as_bytes, some))
        sizes = list(map(len, messages))
        if max(sizes, default=0) > MESSAGE_BYTES_MAX:
            raise too_big(max(sizes))
        if safe is not self._safe:
            self._close_batch()
            self._safe = safe
        space = self._space + WORD_BYTES if self._pending else _SPACE
        total = sum(sizes) + WORD_BYTES * len(sizes)
        if 0 < total <= space and self.unsent_bytes < CLIENT_UNSENT_BYTES_MAX:
            # All in the batch at hand, as most lists are: no need to know where each one ends.
            self._pending += messages
            self._space = space - total - WORD_BYTES
            return start + len(messages)
        ends = list(accumulate(map(WORD_BYTES.__add__, sizes)))
        taken = before = 0
        while taken < len(messages) and self.unsent_bytes < CLIENT_UNSENT_BYTES_MAX:
            space = self._space + WORD_BYTES if self._pending else _SPACE
            stop = bisect_right(ends, before + space, lo=taken)
            if stop == taken and not self._pending:
                stop = taken + 1
            if stop > taken:
                self._pending += messages[taken:stop]
                self._space = space - (ends[stop - 1] - before) - WORD_BYTES
                taken, before = stop, ends[stop - 1]
            if taken < len(messages):
                self._close_batch()
        return start + taken

    def fail(self, reason: str) -> None:
        """The connection ended."""
        super().fail(reason)
        self._space = -1

    def _close_batch(self) -> None:
        self._space = -1
        pending = self._pending
        if not pending:
            return
        if len(pending) == 1:
            start, payloads = encode_sole(len(pending[0])), pending[0]
        else:
            start, payloads = b"", encode_batch(pending)
        head = stream_protocol.send_header(len(start) + len(payloads), safe=self._safe) + start
        length, count = len(head) + len(payloads), len(pending)
        frame: tuple[Buffer, ...]
        # A view is the second piece of its frame: so one finds where frames begin.
        if len(payloads) < _COPY_BYTES_MAX:
            frame = (head + payloads,)
        else:
            frame = (head, memoryview(payloads))
        empty: list[bytes] = []
        self._pending, self._append = empty, empty.append
        self.commits.sent += count
        self.unsent_bytes += length
        self._output.extend(frame)

    def _count_added(self) -> int:
        return self.commits.sent + len(self._pending)

    def _take_unsent(self, before: Core) -> None:
        assert isinstance(before, StreamCore), "a connection speaks as the one before it did"
        before.sent()
        before.finish()
        # Of a frame that is gone in part, the rest is forgotten.
        pieces = islice(before._output, 1 if before._start else 0, None)
        whole = b"".join(dropwhile(lambda piece: isinstance(piece, memoryview), pieces))
        for frame in stream_protocol.split_frames(memoryview(whole))[0]:
            sent = stream_protocol.decode_to_daemon(frame)
            if isinstance(sent, stream_protocol.Send):
                self._put_out(bytes(frame))
                self.commits.sent += count_batch(sent.batch)
                before.commits.sent -= count_batch(sent.batch)

    def ask_status(self) -> int:
        """QUERY 1: JSON."""
        question = self._question()
        self._put_out(stream_protocol.encode_query(question, stream_protocol.What.STATUS))
        return question

    def ask_members(self, name: bytes) -> int:
        """QUERY 2."""
        question = self._question()
        self._put_out(stream_protocol.encode_query(question, stream_protocol.What.MEMBERS, name))
        return question

    def read_members(self, body: bytes) -> tuple[Member, ...]:
        """The members in the body of a VIEW."""
        view = stream_protocol.decode_view_body(memoryview(body))
        return tuple(self._member(entry.node_id, entry.pid) for entry in view.members)

    # -- in ----------------------------------------------------------------------------------------

    @property
    def has_frames(self) -> bool:
        """Whether an interrupted `received` has left something to do."""
        return bool(self.received_counts or self._intake.frames)

    def received(self, count: int = 0) -> bool:
        """`count` bytes came into `space`, or what `received_counts` says; WireError.

        Whether they made anything happen.
        """
        intake = self._intake
        if count:
            self.received_counts.append(count)
        if self.received_counts:
            intake.add(self.received_counts)
        frames = intake.frames
        if not frames:
            return False
        handled = self._handled
        for frame in frames[handled:] if handled else frames:
            batch = stream_protocol.split_batch(frame)
            if batch is None:
                self._on_frame(frame)
            else:
                self._on_batch(*batch)
            handled += 1
            self._handled = handled
        self.version += 1
        self._handled, intake.frames = 0, []
        return True

    def _on_frame(self, frame: memoryview) -> None:
        event = stream_protocol.decode_to_client(frame)
        match event:
            case stream_protocol.Batch(
                node_id, pid, batch, transitional
            ):  # by `split_batch`, as a rule
                self._on_batch(node_id, pid, batch, transitional)
            case stream_protocol.View(members, joined, left, quorate):
                parts = ([Entry(*entry) for entry in part] for part in (members, joined, left))
                self._on_view(*parts, quorate=quorate)
            case stream_protocol.Ring(ring, nodes):
                self._on_ring(Ring(ring, tuple(nodes)))
            case stream_protocol.Reply(_, error):
                self._on_reply(error)
            case stream_protocol.Answer(question, error, body):
                self._on_answer(question, error, bytes(body))
            case stream_protocol.Progress():
                pass  # of a question that this core never asks
            case stream_protocol.Welcome(version, node_id, pid, _):
                if version == stream_protocol.VERSION:
                    self._on_greeted(node_id, pid)
                else:
                    self._on_reply(CsError.VERSION)
            case _:
                assert_never(event)
