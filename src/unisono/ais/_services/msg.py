"""The message service (MSG): queues with many senders and one reader at a time.

A message is either queued or part of the response to exactly one `Get`, so it is not lost with its
reader's node. Only the receiver of a message can reply, and only once. A sender is notified
immediately when a reply becomes impossible.

The requests are defined in `unisono.ais._wire.msg`, and queue groups in `groups`.
"""

from collections import deque
from collections.abc import Iterator
from typing import Any, Final

from unisono._base.errors import CsError
from unisono.ais._limits import AIS_MESSAGE_BYTES_MAX, AIS_NAME_BYTES_MAX
from unisono.ais._services.collection import Collection, Handlers
from unisono.ais._services.context import Context, Pending, Refused
from unisono.ais._services.message_queue import (
    Area,
    Call,
    Getter,
    Queue,
    check_attributes,
    too_small,
)
from unisono.ais._services.policy import decide, satisfies
from unisono.ais._wire import msg as wire
from unisono.ais._wire.identity import ConnectionId, Right
from unisono.ais._wire.messages import DONE
from unisono.ais._wire.msg import PRIORITIES, QueueFlag, Received
from unisono.ais._wire.objects import END, Done, Kind, Notice, Opened, Quota, later

_RETENTION: Final = 0
_GET: Final = 1
_CALL: Final = 2
_RIGHTS: Final = Right.OPEN | Right.RECEIVE


class Queues(Collection[Queue]):
    """The collection of all message queues."""

    kind = Kind.QUEUE
    record = Queue

    def __init__(self, context: Context) -> None:
        super().__init__(context)
        self._by_call: dict[int, Queue] = {}
        self._by_request: dict[tuple[ConnectionId, int], int] = {}
        """The IDs of messages that await a reply, by the sender's connection and sequence number.
        """
        self._taken: dict[int, set[int]] = {}
        """The IDs of received messages that await a reply, by the receiving handle."""

    def handlers(self) -> Handlers:
        return {
            wire.OpenQueue: self.open_queue,
            wire.AskQueue: self.status,
            wire.SetQueueRetention: self.set_retention,
            wire.SetThresholds: self.set_thresholds,
            wire.Get: self.get_message,
            wire.CancelGets: self.cancel_gets,
            wire.Send: self.send,
            wire.Reply: self.reply,
        }

    # -- Whole-queue requests ----------------------------------------------------------------------

    def open_queue(self, connection: ConnectionId, request: wire.OpenQueue) -> Opened:
        """Open or create a queue. Messages left by a previous reader are kept unless EMPTY is set."""
        name, flags, attributes, policy, expect, timeout = request
        if flags & ~7:
            raise Refused(
                CsError.BAD_FLAGS,
                f"invalid open flags {flags:#x}: expected a combination of CREATE, "
                "RECEIVE_CALLBACK and EMPTY",
            )
        creates = bool(flags & QueueFlag.CREATE)
        if creates != (attributes is not None):
            raise Refused(
                CsError.INVALID_PARAM,
                "attributes must be given if and only if the CREATE flag is set",
            )
        if attributes is not None:
            check_attributes(attributes)
        found = self.find(name)
        if timeout <= 0:
            raise Refused(CsError.TIMEOUT)
        self.check_open(connection)
        if found is not None:
            self.check(connection, found, _RIGHTS, expect, creating=creates)
            if attributes and attributes._replace(retention=0) != found.attributes:
                raise Refused(CsError.EXIST, "queue already exists with different attributes")
            if found.openings:
                raise Refused(CsError.BUSY, "queue is already open for reading")
        elif attributes is None:
            raise self.no_such(name)
        else:
            self.check_new(connection, name, policy, sum(attributes.sizes))
            if name in self.context.collections[Kind.GROUP].names:
                raise Refused(CsError.EXIST, "a queue group with this name already exists")
        self.context.begin()
        if found is None:
            assert attributes is not None
            areas = [Area(size, 0, END, 0, False, deque()) for size in attributes.sizes]
            fixed = attributes._replace(retention=0)
            new: list[Any] = [fixed, attributes.retention, END, 0, areas, [], {}]
            found = self.add(connection, name, policy, *new)
        elif flags & QueueFlag.EMPTY:
            self._empty(found)
        return self._begin_reading(connection, found, flags)

    def _begin_reading(self, connection: ConnectionId, found: Queue, flags: int) -> Opened:
        who = self.who(connection)
        self.context.audit(who, self.kind, "read", found.name, found.ident)
        found.kept_until, found.closed = END, 0
        self._set_deadline(found)
        opened = self.open(connection, found, flags, _RIGHTS)
        if flags & QueueFlag.RECEIVE_CALLBACK and any(area.messages for area in found.areas):
            self.context.notify(connection, wire.MessageArrived(opened.handle))
        return opened

    def status(self, connection: ConnectionId, request: wire.AskQueue) -> wire.QueueStatus:
        """Return the status of a queue, which need not be open."""
        found = self.get(connection, request.name, Right.STATUS, as_admin=request.as_admin)
        areas = (
            wire.AreaStatus(each.size, each.used, len(each.messages), each.full, each.free)
            for each in found.areas
        )
        persistent = found.attributes.is_persistent
        return wire.QueueStatus(persistent, found.retention, found.closed, tuple(areas))

    def set_retention(self, connection: ConnectionId, request: wire.SetQueueRetention) -> Done:
        """Set how long the queue is kept after it is closed."""
        found, _ = self.opening(connection, request.handle)
        if request.duration < 0:
            raise Refused(
                CsError.INVALID_PARAM, f"duration must not be negative, got {request.duration}"
            )
        if found.is_unlinked or found.attributes.is_persistent:
            raise Refused(
                CsError.BAD_OPERATION,
                "cannot set the retention time of a persistent or unlinked queue",
            )
        self.context.begin()
        found.retention = request.duration
        return DONE

    def set_thresholds(self, connection: ConnectionId, request: wire.SetThresholds) -> Done:
        """Set the watermarks at which the reader receives capacity notifications."""
        found, _ = self.opening(connection, request.handle)
        _, full, free = request
        if len(full) != PRIORITIES or len(free) != PRIORITIES:
            raise Refused(
                CsError.INVALID_PARAM,
                f"expected {PRIORITIES} thresholds of each kind, got {len(full)} and {len(free)}",
            )
        for area, high, low in zip(found.areas, full, free, strict=True):
            if not 0 <= low <= high <= area.size:
                reason = f"expected 0 <= free <= full <= {area.size}, got {low} and {high}"
                raise Refused(CsError.INVALID_PARAM, reason)
        self.context.begin()
        for priority, area in enumerate(found.areas):
            area.full, area.free = full[priority], free[priority]
            self._tell_capacity(found, priority)
        return DONE

    # -- Sending -----------------------------------------------------------------------------------

    def send(self, connection: ConnectionId, request: wire.Send) -> object:
        """Send a message to a queue, or to the queues that a group selects."""
        if not 0 <= request.priority < PRIORITIES:
            raise Refused(
                CsError.INVALID_PARAM,
                f"invalid priority {request.priority}: expected 0 to {PRIORITIES - 1}",
            )
        if max(len(request.data), request.reply_bytes_max) > AIS_MESSAGE_BYTES_MAX:
            raise Refused(
                CsError.TOO_BIG,
                f"message ({len(request.data)} bytes) or reply limit "
                f"({request.reply_bytes_max} bytes) exceeds the maximum of "
                f"{AIS_MESSAGE_BYTES_MAX} bytes",
            )
        if len(request.claim) > AIS_NAME_BYTES_MAX or request.reply_bytes_max < wire.NO_REPLY:
            raise Refused(
                CsError.INVALID_PARAM,
                f"invalid sender name of {len(request.claim)} bytes (maximum "
                f"{AIS_NAME_BYTES_MAX}) or reply limit {request.reply_bytes_max}",
            )
        groups = self.context.collections[Kind.GROUP]
        found = self.find(request.destination)
        if request.timeout <= 0:
            raise Refused(CsError.TIMEOUT)
        if found is not None:
            self.check(connection, found, Right.SEND, request.expect)
            self._check_readers(connection, found, request)
            chosen = [found]
        else:
            chosen = groups.choose(connection, request)
        who, context = self.who(connection), self.context
        context.check_quota(who, Quota.MESSAGES, len(chosen))
        if all(len(request.data) > each.areas[request.priority].size for each in chosen):
            raise Refused(
                CsError.TOO_BIG,
                f"message of {len(request.data)} bytes exceeds the queue's capacity for "
                f"priority {request.priority}",
            )
        chosen = [each for each in chosen if each.has_space(request)]
        if not chosen:
            raise Refused(
                CsError.QUEUE_FULL, "queue is full: retry after the reader has taken some messages"
            )
        context.begin()
        if found is None:
            groups.served(request.destination, chosen[0])
        for queue in chosen:
            self._put(connection, queue, request)
        expects_reply = request.reply_bytes_max != wire.NO_REPLY
        return Pending(self.kind, chosen[0].ident) if expects_reply else Done(len(chosen))

    def admits(self, connection: ConnectionId, found: Queue, request: wire.Send) -> bool:
        """Return True if the caller may send to the queue and accepts its owner and reader."""
        who = self.who(connection)
        may = decide(who, Right.SEND, found.owner, found.policy).is_allowed
        readers = (self.who(each.connection) for each in found.openings.values())
        return (may or self.context.settings.is_permissive) and all(
            satisfies(each, request.expect, who) for each in (found.owner, *readers)
        )

    def _check_readers(self, connection: ConnectionId, found: Queue, request: wire.Send) -> None:
        if not self.admits(connection, found, request):
            raise Refused(
                CsError.ACCESS, "the queue's reader does not match the expected principals"
            )

    def _put(self, connection: ConnectionId, found: Queue, request: wire.Send) -> None:
        _, data, priority, kind, version, claim, reply_bytes_max, _, timeout = request
        context, who, area = self.context, self.who(connection), found.areas[priority]
        ident, expects_reply = context.new_id(), reply_bytes_max != wire.NO_REPLY
        if expects_reply:
            sequence, deadline = context.connections[connection].last, later(context.now, timeout)
            found.calls[ident] = Call(connection, sequence, reply_bytes_max, deadline, 0)
            self._index_call(found, ident)
        new = Received(ident, who, context.now, priority, kind, version, claim, data, expects_reply)
        area.messages.append(new)
        area.used += len(data)
        context.use(who, Quota.MESSAGES)
        self._serve(found)
        for handle, opening in found.openings.items():
            if area.messages and opening.flags & QueueFlag.RECEIVE_CALLBACK:
                context.notify(opening.connection, wire.MessageArrived(handle))
        self._tell_capacity(found, priority)

    # -- Receiving ---------------------------------------------------------------------------------

    def get_message(self, connection: ConnectionId, request: wire.Get) -> object:
        """Take the oldest message of the highest priority, waiting for one if necessary."""
        found, _ = self.opening(connection, request.handle)
        first = found.first()
        if request.bytes_max < 0 or request.timeout < 0:
            raise Refused(
                CsError.INVALID_PARAM,
                f"size limit and timeout must not be negative, got {request.bytes_max} and "
                f"{request.timeout}",
            )
        if first is None and not request.timeout:
            raise Refused(CsError.TIMEOUT, "queue is empty")
        refusal = first and self._find_obstacle(connection, first, request.bytes_max)
        if refusal:
            raise refusal
        self.context.begin()
        if first is not None:
            return self._take(found, first)
        sequence = self.context.connections[connection].last
        deadline = later(self.context.now, request.timeout)
        found.getters.append(Getter(sequence, request.bytes_max, deadline))
        self._index_getter(found, found.getters[-1])
        return Pending(self.kind, found.ident)

    def cancel_gets(self, connection: ConnectionId, request: wire.CancelGets) -> Done:
        """Fail all pending `Get` requests on the queue with INTERRUPT."""
        found, _ = self.opening(connection, request.handle)
        if not found.getters:
            raise Refused(CsError.NOT_EXIST, "no request is waiting for a message on this queue")
        self.context.begin()
        count = len(found.getters)
        while found.getters:
            self._end_get(found, found.getters[0], Refused(CsError.INTERRUPT))
        return Done(count)

    def _serve(self, found: Queue) -> None:
        """Complete pending `Get` requests for as long as messages are available."""
        while found.getters and (first := found.first()):
            getter = found.getters[0]
            (opening,) = found.openings.values()
            refusal = self._find_obstacle(opening.connection, first, getter.bytes_max)
            self._end_get(found, getter, refusal or self._take(found, first))

    def _find_obstacle(
        self, connection: ConnectionId, first: Received, bytes_max: int
    ) -> Refused | None:
        """Return the error that keeps the reader from taking `first` now, or None."""
        if len(first.data) > bytes_max:
            return too_small(first)
        reader = self.context.connections[connection]
        if not self.context.has_space_for_answer(reader, len(first.data), 0):
            return Refused(
                CsError.TRY_AGAIN, "too many unacknowledged responses: acknowledge some and retry"
            )
        return None

    def _take(self, found: Queue, first: Received) -> Received:
        """Dequeue `first` and return it as the reader sees it."""
        ((handle, opening),) = found.openings.items()
        area = found.areas[first.priority]
        area.messages.popleft()
        area.used -= len(first.data)
        self.context.use(first.sender, Quota.MESSAGES, -1)
        self._tell_capacity(found, first.priority)
        call = found.calls.get(first.ident)
        if call:
            call.taker = handle
            self._taken.setdefault(handle, set()).add(first.ident)
        sender = self.introduce(first.sender, self.who(opening.connection), found)
        return first._replace(sender=sender, expects_reply=call is not None)

    def _end_get(self, found: Queue, getter: Getter, result: object) -> None:
        found.getters.remove(getter)
        key = self.kind, found.ident, _GET, b"%d" % getter.sequence
        self.context.deadlines.cancel(key)
        for opening in found.openings.values():
            self.context.answer(opening.connection, getter.sequence, result)

    # -- Replies -----------------------------------------------------------------------------------

    def reply(self, connection: ConnectionId, request: wire.Reply) -> Done:
        """Deliver a reply. Only the connection that received the message may send it."""
        found = self._by_call.get(request.message)
        call = found and found.calls[request.message]
        taker = found and call and found.openings.get(call.taker)
        if not found or not call or not taker or taker.connection != connection:
            raise Refused(
                CsError.NOT_EXIST, f"no sender is waiting for a reply to message {request.message}"
            )
        if len(request.data) > AIS_MESSAGE_BYTES_MAX:
            raise Refused(
                CsError.TOO_BIG,
                f"reply too large: {len(request.data)} bytes (maximum {AIS_MESSAGE_BYTES_MAX})",
            )
        if len(request.claim) > AIS_NAME_BYTES_MAX:
            raise Refused(
                CsError.INVALID_PARAM,
                f"sender name too long: {len(request.claim)} bytes (maximum {AIS_NAME_BYTES_MAX})",
            )
        if request.timeout <= 0:
            raise Refused(CsError.TIMEOUT)
        self.context.begin()
        caller, size = self.context.connections[call.connection], len(request.data)
        if size > call.bytes_max or not self.context.has_space_for_answer(caller, size, 0):
            refused = Refused(
                CsError.NO_SPACE,
                f"reply of {size} bytes exceeds the sender's reply limit or response quota",
            )
            self._end_call(found, request.message, refused)
            raise refused
        who = self.introduce(self.who(connection), self.who(call.connection), found)
        _, data, kind, version, claim, _ = request
        result = wire.Replied(who, self.context.now, kind, version, claim, data)
        self._end_call(found, request.message, result)
        return DONE

    def _end_call(self, found: Queue, message: int, result: object) -> None:
        call = found.calls.pop(message)
        del self._by_call[message], self._by_request[call.connection, call.sequence]
        if call.taker:
            self._taken[call.taker].remove(message)
        self.context.deadlines.cancel((self.kind, found.ident, _CALL, b"%d" % message))
        self.context.answer(call.connection, call.sequence, result)

    def cancel_request(self, found: Queue, connection: ConnectionId, sequence: int) -> None:
        """Fail a request that is waiting for a message or a reply with INTERRUPT."""
        refused = Refused(CsError.INTERRUPT)
        if message := self._by_request.get((connection, sequence)):
            self._end_call(found, message, refused)
        for getter in list(found.getters):
            is_reader = any(each.connection == connection for each in found.openings.values())
            if is_reader and getter.sequence == sequence:
                self._end_get(found, getter, refused)

    # -- Clean-up ----------------------------------------------------------------------------------

    def on_close(self, found: Queue, handle: int) -> None:
        """Fail pending `Get` requests and the calls that this reader has not replied to."""
        for getter in list(found.getters):
            self._end_get(found, getter, Refused(CsError.BAD_HANDLE))
        for message in sorted(self._taken.get(handle, ())):
            self._end_call(found, message, _NO_REPLY)
        self._taken.pop(handle, None)
        found.closed = self.context.now

    def on_unlink(self, found: Queue) -> None:
        """Remove the queue from its groups."""
        self.context.collections[Kind.GROUP].leave(found.ident)

    def settle(self, found: Queue) -> None:
        """Start the retention period of a closed queue, unless it is persistent."""
        super().settle(found)
        if found.ident in self.objects and not found.openings:
            if not found.attributes.is_persistent:
                found.kept_until = later(self.context.now, found.retention)
            self._set_deadline(found)

    def expire(self, found: Queue, what: int, name: bytes) -> None:
        """Delete the queue after its retention period, or time out one of its requests."""
        if what == _RETENTION:
            self.remove(found)
        elif what == _CALL:
            self._end_call(found, int(name), Refused(CsError.TIMEOUT))
        else:
            getter = next(each for each in found.getters if each.sequence == int(name))
            self._end_get(found, getter, Refused(CsError.TIMEOUT))

    def remove(self, found: Queue) -> None:
        """Delete the queue and all of its messages."""
        self._empty(found)
        self.on_unlink(found)
        self.context.deadlines.cancel((self.kind, found.ident, _RETENTION, b""))
        super().remove(found)

    def _empty(self, found: Queue) -> None:
        for priority, area in enumerate(found.areas):
            for message in area.messages:
                self.context.use(message.sender, Quota.MESSAGES, -1)
                if message.ident in found.calls:
                    self._end_call(found, message.ident, _NO_REPLY)
            area.messages.clear()
            area.used = 0
            self._tell_capacity(found, priority)

    # -- Derived data and notifications ------------------------------------------------------------

    def _set_deadline(self, found: Queue) -> None:
        self.context.deadlines.set((self.kind, found.ident, _RETENTION, b""), found.kept_until)

    def _tell_capacity(self, found: Queue, priority: int) -> None:
        area = found.areas[priority]
        is_full = area.used >= area.full if not area.is_full else area.used > area.free
        if is_full != area.is_full:
            area.is_full = is_full
            for handle, opening in found.openings.items():
                notice = wire.QueueCapacity(handle, priority, is_full)
                self.context.notify(opening.connection, notice)

    def catch_up(self, node: int) -> Iterator[Notice]:
        """Yield `MessageArrived` for each non-empty queue whose reader on `node` wants it."""
        for found in self.objects.values():
            for handle, opening in found.openings.items():
                wants = opening.flags & QueueFlag.RECEIVE_CALLBACK and found.first()
                if opening.connection.node == node and wants:
                    yield Notice(opening.connection, wire.MessageArrived(handle))

    def count(self, found: Queue, sign: int) -> None:
        """Charge the queue's full capacity to its owner's quota."""
        super().count(found, sign)
        self.context.use(found.owner, Quota.BYTES, sign * sum(found.attributes.sizes))

    def index(self, found: Queue) -> None:
        """Register the queue and rebuild its deadlines and quota usage."""
        super().index(found)
        self._set_deadline(found)
        for area in found.areas:
            for message in area.messages:
                self.context.use(message.sender, Quota.MESSAGES)
        for ident in found.calls:
            self._index_call(found, ident)
        for getter in found.getters:
            self._index_getter(found, getter)

    def _index_call(self, found: Queue, message: int) -> None:
        call = found.calls[message]
        self._by_call[message] = found
        self._by_request[call.connection, call.sequence] = message
        if call.taker:
            self._taken.setdefault(call.taker, set()).add(message)
        key = self.kind, found.ident, _CALL, b"%d" % message
        self.context.deadlines.set(key, call.deadline)

    def _index_getter(self, found: Queue, getter: Getter) -> None:
        key = self.kind, found.ident, _GET, b"%d" % getter.sequence
        self.context.deadlines.set(key, getter.deadline)


_NO_REPLY: Final = Refused(
    CsError.TIMEOUT, "the queue was closed or emptied before a reply was sent"
)
