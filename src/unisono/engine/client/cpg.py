"""The sans-I/O client of the libqb CPG service, which both Corosync and unisonod provide.

This corresponds to Corosync's lib/cpg.c. Each message is one request, except that messages larger
than 1,047,552 bytes are fragmented. If a view change interrupts the fragments, they are resent from
the start. Drivers send the entries of `output` in order and pass replies to `handle_reply`.
"""

from collections import deque
from collections.abc import MutableSequence, Sequence
from contextlib import suppress
from typing import Final

from unisono._base.errors import ClusterError, CsError, WireError
from unisono._base.event import event
from unisono._base.ids import Buffer, Pid
from unisono._base.limits import CLIENT_UNSENT_BYTES_MAX, CPG_ATOMIC_BYTES_MAX, MESSAGE_BYTES_MAX
from unisono.engine.client.core import (
    PARTIAL_MESSAGE_BYTES_MAX,
    PARTIAL_SENDERS_MAX,
    AddResult,
    Core,
    MemberEntry,
    State,
    as_bytes,
    too_big_error,
)
from unisono.engine.values import Batch, GroupMember, Ring
from unisono.engine.wire.ipc import cpg, qb
from unisono.engine.wire.ipc.cpg import Assembler

_GUARANTEES: Final = {False: cpg.GUARANTEE_AGREED, True: cpg.GUARANTEE_SAFE}
_REPLY_HEADER_BYTES: Final = qb.RESPONSE_HEADER.size


@event
class Request:
    """A libqb request. `multicast` marks those that are subject to CPG flow control."""

    pieces: Sequence[Buffer]
    expects_reply: bool = True
    multicast: bool = False
    request_id: int = 0


@event
class Fragments:
    """A message too large for one request. `offset` is the start of the next fragment."""

    message: bytes
    safe: bool
    offset: int = 0

    expects_reply = True
    multicast = True

    @property
    def pieces(self) -> Sequence[Buffer]:
        """The header and payload of the next fragment."""
        part = memoryview(self.message)[self.offset : self.offset + CPG_ATOMIC_BYTES_MAX]
        position = cpg.Fragment.CONTINUED
        if self.offset == 0:
            position = cpg.Fragment.FIRST
        elif self.offset + len(part) == len(self.message):
            position = cpg.Fragment.LAST
        guarantee = _GUARANTEES[self.safe]
        return (cpg.partial_mcast_header(len(part), len(self.message), position, guarantee), part)


class CpgCore(Core):
    """The state of a connection to the CPG service, made by the process `pid`."""

    reports_transitional_delivery = False
    __slots__ = (
        "_assembler",
        "_is_assembling",
        "_pid",
        "_unsent_bytes",
        "output",
        "sent_count",
    )

    def __init__(self, pid: int) -> None:
        super().__init__()
        self._pid = Pid(pid)
        self._unsent_bytes = 0
        self._assembler = Assembler(
            bytes_max=PARTIAL_MESSAGE_BYTES_MAX, senders_max=PARTIAL_SENDERS_MAX
        )
        self._is_assembling = False
        self.output: deque[Request | Fragments] = deque()
        """The send queue. A request stays at the front until it is sent and any reply has arrived.
        """
        self.sent_count = 0
        """The number of requests known to be sent, with which the blocking driver resumes safely.
        """

    # -- sending -----------------------------------------------------------------------------------

    def start_handshake(self) -> None:
        """Queue a LOCAL_GET request, whose reply contains the local node ID."""
        self.output.append(Request((cpg.encode_local_get(),)))

    def _queue_join(self) -> None:
        flags = cpg.JOIN_DELIVER_INITIAL_TOTEM_CONF if self._rings else 0
        self.output.append(Request((cpg.encode_join(self.name, self._pid, flags),)))

    def _queue_leave(self) -> None:
        self.output.append(Request((cpg.encode_leave(self.name, self._pid),)))

    def add(self, data: Buffer, safe: bool = False) -> AddResult:
        """Queue one message, fragmenting it if necessary."""
        self._check_joined()
        data = as_bytes(data)
        if len(data) > MESSAGE_BYTES_MAX:
            raise too_big_error(len(data))
        if self._unsent_bytes > CLIENT_UNSENT_BYTES_MAX:
            return AddResult.REFUSED
        was_idle, length = not self.output, len(data)
        request: Request | Fragments
        if length > CPG_ATOMIC_BYTES_MAX:
            request = Fragments(data, safe)
        else:
            header = cpg.mcast_header(length, _GUARANTEES[safe])
            request = Request((header, data), expects_reply=False, multicast=True)
        self.commits.sent += 1
        self._unsent_bytes += length
        self.output.append(request)
        # Each fragment has a reply, so only `flush`, which can wait, sends fragments.
        if self._unsent_bytes > CLIENT_UNSENT_BYTES_MAX:
            return AddResult.FULL
        return AddResult.FIRST if was_idle else AddResult.BUFFERED

    def add_many(self, payloads: Sequence[Buffer], start: int, safe: bool = False) -> int:
        """Queue messages from index `start` until the buffer is full, and return the next index."""
        for index in range(start, len(payloads)):
            added = self.add(payloads[index], safe)
            if added is AddResult.REFUSED:
                return index
            if added is AddResult.FULL:
                return index + 1
        return len(payloads)

    def _queued_count(self) -> int:
        return self.commits.sent

    def _take_unsent(self, previous: Core) -> None:
        assert isinstance(previous, CpgCore), "the protocol must not change on reconnect"
        for request in previous.output:
            if isinstance(request, Fragments):
                if request.offset:
                    continue  # partly sent, so the daemon may have received all of it
                self._unsent_bytes += len(request.message)
            elif request.multicast:
                self._unsent_bytes += len(request.pieces[-1])
            else:
                continue
            self.output.append(request)
            self.commits.sent += 1
            previous.commits.sent -= 1
        previous.output.clear()

    def request_status(self, *, diagnosis: bool = False) -> int:
        """Raise ClusterError, because the CPG service has no status query."""
        raise ClusterError(
            CsError.NOT_SUPPORTED,
            "The status query requires unisonod and the stream protocol; libqb does not support it",
        )

    def request_members(self, name: bytes) -> int:
        """Queue a MEMBERSHIP request and return its request ID."""
        request = cpg.encode_membership_get(name)
        request_id = self._new_request_id()
        self.output.append(Request((request,), request_id=request_id))
        return request_id

    def decode_members(self, body: bytes) -> tuple[GroupMember, ...]:
        """Decode the reply to a MEMBERSHIP request."""
        reply = cpg.decode_membership_reply(memoryview(body))
        return tuple(self._intern_member(member.node_id, member.pid) for member in reply.members)

    def sent(self) -> None:
        """Remove the first request from `output`, which has been sent and expects no reply."""
        request = self.output[0]
        assert isinstance(request, Request)
        length = len(request.pieces[-1])
        self.sent_count += 1
        self._unsent_bytes -= length
        self.output.popleft()

    def handle_reply(self, reply: bytes) -> bool:
        """Process the reply to the first request. Return False if it has to be resent later."""
        self.version += 1
        request = self.output[0]
        if isinstance(request, Fragments):
            return self._on_fragment_sent(request, reply_status(reply))
        self.output.popleft()
        if request.request_id:
            self._on_response(request.request_id, reply_status(reply), reply)
        elif self.state is State.HANDSHAKE:
            error, node_id = cpg.decode_local_get_reply(memoryview(reply))
            self._on_reply(error)
            if error == CsError.OK:
                self._on_handshake(node_id, self._pid)
        else:
            self._on_reply(reply_status(reply))
        return True

    def _on_fragment_sent(self, request: Fragments, error: int) -> bool:
        match error:
            case CsError.OK:
                request.offset += len(request.pieces[-1])
            case CsError.INTERRUPT:
                # A view change made the receivers discard the earlier fragments.
                request.offset = 0
                return False
            case CsError.TRY_AGAIN:
                return False
            case _:
                raise WireError(f"the daemon rejected a message fragment with error code {error}")
        if request.offset == len(request.message):
            self.output.popleft()
            self._unsent_bytes -= len(request.message)
        return True

    # -- receiving ---------------------------------------------------------------------------------

    def receive(self, events: MutableSequence[Buffer]) -> None:
        """Process `events` in order, then clear the sequence.

        If a signal handler interrupts this method, call it again with the same events.

        Raises:
            WireError: If an event is malformed.
        """
        batch: list[bytes] = []
        sender = self.me
        for data in list(events)[self._handled :]:
            message = memoryview(data)
            if qb.message_id(message) != cpg.Response.DELIVER:
                self._enqueue_batch(sender, batch)
                batch = []
                handled = self._handled
                self._on_non_deliver(message)
                self._handled = handled + 1
                continue
            event = cpg.decode_deliver(message)
            origin = self._intern_member(event.node_id, event.pid)
            if origin is not sender:
                self._enqueue_batch(sender, batch)
                batch, sender = [], origin
            batch.append(bytes(event.payload))
        self._enqueue_batch(sender, batch)
        self.version += 1
        self._handled = 0
        events.clear()

    def _on_non_deliver(self, message: memoryview) -> None:
        if qb.message_id(message) != cpg.Response.PARTIAL_DELIVER:
            self._on_change(message)
            return
        part = cpg.decode_partial_deliver(message)
        sender = self._intern_member(part.node_id, part.pid)
        if self._is_assembling:
            raise WireError(
                "reassembly of a fragmented message was interrupted by a signal handler"
            )
        self._is_assembling = True
        payload = None
        with suppress(WireError):  # the message started before we joined, or its sender aborted it
            payload = self._assembler.add(sender, part.fragment, part.message_bytes, part.payload)
        self._is_assembling = False
        if payload is not None:
            self._enqueue_batch(sender, [bytes(payload)])

    def _on_change(self, message: memoryview) -> None:
        match qb.message_id(message):
            case cpg.Response.CONFCHG:
                change = cpg.decode_confchg(message)
                if change.name != self.name:
                    return
                parts = [_entries(p) for p in (change.members, change.joined, change.left)]
                self._on_view(*parts)
                for departed in change.left:
                    self._assembler.discard((departed.node_id, departed.pid))
            case cpg.Response.TOTEM_CONFCHG:
                ring = cpg.decode_totem_confchg(message)
                self._on_ring(Ring(ring.ring, tuple(ring.members)))
            case other:
                raise WireError(f"unexpected CPG event ID {other}")

    def _enqueue_batch(self, sender: GroupMember, payloads: list[bytes]) -> None:
        count = len(payloads)
        if self.state is State.JOINED and payloads:
            own = self._on_self_delivery(count) if sender == self.me else 0
            self._enqueue(Batch(sender, payloads), sum(map(len, payloads)), own, count)
        else:
            self._handled += count


def reply_status(reply: bytes) -> int:
    """Return the cs_error_t in a reply's header. Raises WireError if the header is truncated."""
    if len(reply) < _REPLY_HEADER_BYTES:
        raise WireError(
            f"truncated reply: got {len(reply)} bytes, expected at least {_REPLY_HEADER_BYTES}"
        )
    return int(qb.RESPONSE_HEADER.unpack_from(reply)[2])


def _entries(members: Sequence[cpg.Member]) -> list[MemberEntry]:
    return [MemberEntry(*member) for member in members]
