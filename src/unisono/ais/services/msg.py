"""The message service (MSG): queues with many senders and one reader at a time.

A message is either queued or part of the response to exactly one `Get`, so it is not lost with its
reader's node. Only the receiver of a message can reply, and only once. A sender is notified
immediately when a reply becomes impossible. Users other than the owner get only a share of each
priority area, and only a share of a sender's message quota can wait in another user's queues.

The requests are defined in `unisono.ais.wire.msg`, and queue groups in `groups`.
"""

from collections import deque
from collections.abc import Iterator
from typing import Any, Final

from unisono._base.errors import CsError
from unisono.ais.limits import (
    AIS_MESSAGE_BYTES_MAX,
    AIS_NAME_BYTES_MAX,
    AIS_ROUND_USERS_MAX,
    AIS_TURN_LENGTH,
)
from unisono.ais.services.arguments import (
    check_duration,
    check_open_queue,
    check_send,
    check_timeout,
)
from unisono.ais.services.collection import Collection, Handlers, Object
from unisono.ais.services.context import Context, Pending, RequestError, Shares, largest_share
from unisono.ais.services.policy import admits, decide, is_same
from unisono.ais.wire import msg as wire
from unisono.ais.wire.messages import DONE
from unisono.ais.wire.msg import PRIORITIES, QueueAttributes, QueueFlag, Received
from unisono.ais.wire.objects import (
    END,
    ConnectionId,
    Done,
    Kind,
    Notification,
    Opened,
    Policy,
    Principal,
    Quota,
    Right,
    add_duration,
)
from unisono.ais.wire.records import Record

_RETENTION: Final = 0
_GET: Final = 1
_CALL: Final = 2
_RIGHTS: Final = Right.OPEN | Right.RECEIVE
_NO_REPLY: Final = RequestError(
    CsError.TIMEOUT, "the queue was closed or emptied before a reply was sent"
)


class Area(Record):
    """The messages of one priority. `used` is their total size and never exceeds `size`."""

    size: int
    used: int
    full: int
    """The high watermark in bytes, or `END` if none is set."""
    free: int
    is_full: bool
    by_user: dict[bytes, deque[Received]]
    """The messages of each user that has any, oldest first."""

    def messages(self) -> Iterator[Received]:
        """Yield all messages, grouped by user."""
        for messages in self.by_user.values():
            yield from messages

    def append(self, message: Received) -> None:
        """Add a message."""
        self.by_user.setdefault(_user_of(message), deque()).append(message)
        self.used += len(message.data)


class Getter(Record):
    """A `Get` request that is waiting for a message."""

    sequence: int
    bytes_max: int
    deadline: int


class Call(Record):
    """A `Send` request that is waiting for a reply."""

    connection: ConnectionId
    sequence: int
    bytes_max: int
    deadline: int
    receiver: int
    """The handle that received the message, or 0 while it is still queued."""


class Queue(Object):
    """A message queue with its pending requests."""

    attributes: QueueAttributes
    retention: int
    kept_until: int
    """The time at which the queue is deleted, or `END` while it is open."""
    closed: int
    areas: list[Area]
    getters: list[Getter]
    """The pending `Get` requests, oldest first."""
    calls: dict[int, Call]
    """The requests that are waiting for a reply, by message ID."""
    taken: dict[bytes, int]
    """The number of each user's messages that the reader has taken in the current round."""

    def first(self) -> Received | None:
        """Return the oldest message of the highest priority, or None if the queue is empty.

        Users that have had their turn in this round are skipped. Strict priorities would let one
        sender keep the reader from ever seeing the messages of another.
        """
        for area in self.areas:
            oldest = None
            for user, messages in area.by_user.items():
                is_older = oldest is None or messages[0].ident < oldest.ident
                if is_older and self.taken.get(user, 0) < AIS_TURN_LENGTH:
                    oldest = messages[0]
            if oldest is not None:
                return oldest
        return None

    def remove_first(self, first: Received) -> None:
        """Remove the result of `first`, and start a new round once all waiting users had a turn."""
        area, user = self.areas[first.priority], _user_of(first)
        messages = area.by_user[user]
        messages.popleft()
        if not messages:
            del area.by_user[user]
        area.used -= len(first.data)
        self.taken[user] = count = self.taken.get(user, 0) + 1
        has_more = messages and count < AIS_TURN_LENGTH
        if not (has_more or self.first()) or len(self.taken) > AIS_ROUND_USERS_MAX:
            self.taken.clear()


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
        self._guest_bytes = Shares()
        """The bytes that other users have queued, by queue ID and priority."""
        self._foreign_messages = Shares()
        """For each sending account, the number of its messages in the queues of each other user."""

    def handlers(self) -> Handlers:
        return {
            wire.OpenQueue: self.open_queue,
            wire.GetQueueStatus: self.status,
            wire.SetQueueRetention: self.set_retention,
            wire.SetThresholds: self.set_thresholds,
            wire.Get: self.get_message,
            wire.CancelGets: self.cancel_gets,
            wire.Send: self.send,
            wire.Reply: self.reply,
        }

    # -- Whole-queue requests ----------------------------------------------------------------------

    def open_queue(self, connection: ConnectionId, request: wire.OpenQueue) -> Opened:
        """Open or create a queue. Existing messages are kept unless EMPTY is set."""
        name, flags, attributes, policy, _, timeout, _ = request
        check_open_queue(flags, attributes)
        creates = attributes is not None
        check_timeout(timeout)
        queue = self.find_to_open(connection, request, _RIGHTS, creates=creates)
        if queue is not None:
            if attributes and attributes._replace(retention=0) != queue.attributes:
                raise RequestError(CsError.EXIST, "queue already exists with different attributes")
            if queue.handles:
                raise RequestError(CsError.BUSY, "queue is already open for reading")
        else:
            assert attributes is not None
            self.check_create(connection, name, policy, sum(attributes.sizes))
            if name in self.context.collections[Kind.GROUP].names:
                raise RequestError(CsError.EXIST, "a queue group with this name already exists")
        self.context.begin_mutation()
        if queue is None:
            assert attributes is not None
            areas = [Area(size, 0, END, 0, False, {}) for size in attributes.sizes]
            fixed = attributes._replace(retention=0)
            new: list[Any] = [fixed, attributes.retention, END, 0, areas, [], {}, {}]
            queue = self.add(connection, name, policy, *new)
        elif flags & QueueFlag.EMPTY:
            self._empty(queue)
        return self._begin_reading(connection, queue, request)

    def _begin_reading(
        self, connection: ConnectionId, queue: Queue, request: wire.OpenQueue
    ) -> Opened:
        principal, flags = self.principal_of(connection), request.flags
        self.context.audit(principal, self.kind, "read", queue.name, queue.ident)
        queue.kept_until, queue.closed = END, 0
        self._set_deadline(queue)
        opened = self.open(connection, queue, flags, _RIGHTS, request.policy)
        if flags & QueueFlag.RECEIVE_CALLBACK and queue.first():
            self.context.notify(connection, wire.MessageArrived(opened.handle))
        return opened

    def status(self, connection: ConnectionId, request: wire.GetQueueStatus) -> wire.QueueStatus:
        """Return the status of a queue, which need not be open."""
        self.check_incarnation(request.name, request.incarnation)
        queue = self.get(
            connection, request.name, Right.STATUS, request.expect, as_admin=request.as_admin
        )
        areas = (
            wire.AreaStatus(
                area.size, area.used, sum(map(len, area.by_user.values())), area.full, area.free
            )
            for area in queue.areas
        )
        persistent = queue.attributes.is_persistent
        return wire.QueueStatus(persistent, queue.retention, queue.closed, tuple(areas))

    def set_retention(self, connection: ConnectionId, request: wire.SetQueueRetention) -> Done:
        """Set how long the queue is kept after it is closed. Other users need MANAGE."""
        queue, _ = self.resolve_handle(connection, request.handle)
        if not is_same(self.principal_of(connection), queue.owner):
            self.check(connection, queue, Right.MANAGE)
        check_duration(request.duration)
        if queue.is_unlinked or queue.attributes.is_persistent:
            raise RequestError(
                CsError.BAD_OPERATION,
                "cannot set the retention time of a persistent or unlinked queue",
            )
        self.context.begin_mutation()
        queue.retention = request.duration
        return DONE

    def set_thresholds(self, connection: ConnectionId, request: wire.SetThresholds) -> Done:
        """Set the watermarks at which the reader receives capacity notifications."""
        queue, _ = self.resolve_handle(connection, request.handle)
        _, full, free = request
        if len(full) != PRIORITIES or len(free) != PRIORITIES:
            raise RequestError(
                CsError.INVALID_PARAM,
                f"expected {PRIORITIES} thresholds of each kind, got {len(full)} and {len(free)}",
            )
        for area, high, low in zip(queue.areas, full, free, strict=True):
            if not 0 <= low <= high <= area.size:
                reason = f"expected 0 <= free <= full <= {area.size}, got {low} and {high}"
                raise RequestError(CsError.INVALID_PARAM, reason)
        self.context.begin_mutation()
        for priority, area in enumerate(queue.areas):
            area.full, area.free = full[priority], free[priority]
            self._notify_capacity(queue, priority)
        return DONE

    # -- Sending -----------------------------------------------------------------------------------

    def send(self, connection: ConnectionId, request: wire.Send) -> object:
        """Send a message to a queue, or to the queues that a group selects."""
        check_send(request)
        groups = self.context.collections[Kind.GROUP]
        queue = self.find(request.destination)
        check_timeout(request.timeout)
        if queue is not None:
            self.check(connection, queue, Right.SEND)
            self.check_owner(connection, queue, request.expect)
            self._check_readers(connection, queue, request)
            targets = [queue]
        else:
            targets = groups.choose(connection, request)
        principal, context = self.principal_of(connection), self.context
        context.check_quota(principal, Quota.MESSAGES, len(targets))
        capacity = max(_capacity_for(principal, target, request.priority) for target in targets)
        if len(request.data) > capacity:
            raise RequestError(
                CsError.TOO_BIG,
                f"message of {len(request.data)} bytes exceeds the {capacity} bytes that the "
                f"caller may use of the queue's capacity for priority {request.priority}",
            )
        targets = [target for target in targets if self.has_space(connection, target, request)]
        if not targets:
            raise RequestError(
                CsError.QUEUE_FULL,
                "queue is full, or the caller has used up its share: retry after the reader has "
                "taken some messages",
            )
        context.begin_mutation()
        if queue is None:
            groups.mark_served(request.destination, targets[0])
        for queue in targets:
            self._put(connection, queue, request)
        expects_reply = request.reply_bytes_max != wire.NO_REPLY
        return Pending(self.kind, targets[0].ident) if expects_reply else Done(len(targets))

    def has_space(self, connection: ConnectionId, queue: Queue, request: wire.Send) -> bool:
        """Return True if the message fits in its priority area and in the sender's shares."""
        sender, size = self.principal_of(connection), len(request.data)
        area, owner = queue.areas[request.priority], queue.owner.account
        if sender.account == owner:
            return area.used + size <= area.size
        if not self._guest_bytes.allows(
            (queue.ident, request.priority), sender.account, size, area.used, area.size
        ):
            return False
        queued = self.context.usage_of(sender, Quota.MESSAGES)
        quota = self.context.quota_of(sender, Quota.MESSAGES)
        return not queued or self._foreign_messages.allows(sender.account, owner, 1, queued, quota)

    def admits(self, connection: ConnectionId, queue: Queue, request: wire.Send) -> bool:
        """Return True if the caller may send to the queue and accepts its owner and reader."""
        principal = self.principal_of(connection)
        is_allowed = decide(principal, Right.SEND, queue.owner, queue.policy).is_allowed
        if self.context.settings.is_permissive and not request.expect:
            return True
        return (
            (is_allowed or self.context.settings.is_permissive)
            and self.accepts(principal, queue, request.expect)
            and self._has_expected_reader(principal, queue, request.expect)
        )

    def _has_expected_reader(self, sender: Principal, queue: Queue, expect: Policy) -> bool:
        """Check the reader against `expect`. Without it, the owner's policy decides who reads."""
        readers = (self.principal_of(handle.connection) for handle in queue.handles.values())
        return not expect or all(admits(expect, reader, sender) for reader in readers)

    def _check_readers(self, connection: ConnectionId, queue: Queue, request: wire.Send) -> None:
        if not self._has_expected_reader(self.principal_of(connection), queue, request.expect):
            raise RequestError(
                CsError.ACCESS, "the queue's reader does not match the expected principals"
            )

    def _put(self, connection: ConnectionId, queue: Queue, request: wire.Send) -> None:
        _, data, priority, kind, version, claim, reply_bytes_max, _, timeout = request
        context, principal, area = (
            self.context,
            self.principal_of(connection),
            queue.areas[priority],
        )
        ident, expects_reply = context.new_id(), reply_bytes_max != wire.NO_REPLY
        if expects_reply:
            sequence, deadline = (
                context.connections[connection].last,
                add_duration(context.now, timeout),
            )
            queue.calls[ident] = Call(connection, sequence, reply_bytes_max, deadline, 0)
            self._index_call(queue, ident)
        new = Received(
            ident, principal, context.timestamp, priority, kind, version, claim, data, expects_reply
        )
        area.append(new)
        self._count_message(queue, new, 1)
        self._serve(queue)
        for handle, open_handle in queue.handles.items():
            if area.by_user and open_handle.flags & QueueFlag.RECEIVE_CALLBACK:
                context.notify(open_handle.connection, wire.MessageArrived(handle))
        self._notify_capacity(queue, priority)

    # -- Receiving ---------------------------------------------------------------------------------

    def get_message(self, connection: ConnectionId, request: wire.Get) -> object:
        """Take the next message, waiting for one if necessary."""
        queue, _ = self.resolve_handle(connection, request.handle)
        first = queue.first()
        if request.bytes_max < 0 or request.timeout < 0:
            raise RequestError(
                CsError.INVALID_PARAM,
                f"size limit and timeout must not be negative, got {request.bytes_max} and "
                f"{request.timeout}",
            )
        if first is None and not request.timeout:
            raise RequestError(CsError.TIMEOUT, "queue is empty")
        refusal = first and self._receive_error(connection, first, request.bytes_max)
        if refusal:
            raise refusal
        self.context.begin_mutation()
        if first is not None:
            return self._take(queue, first)
        sequence = self.context.connections[connection].last
        deadline = add_duration(self.context.now, request.timeout)
        queue.getters.append(Getter(sequence, request.bytes_max, deadline))
        self._index_getter(queue, queue.getters[-1])
        return Pending(self.kind, queue.ident)

    def cancel_gets(self, connection: ConnectionId, request: wire.CancelGets) -> Done:
        """Fail all pending `Get` requests on the queue with INTERRUPT."""
        queue, _ = self.resolve_handle(connection, request.handle)
        if not queue.getters:
            raise RequestError(
                CsError.NOT_EXIST, "no request is waiting for a message on this queue"
            )
        self.context.begin_mutation()
        count = len(queue.getters)
        while queue.getters:
            self._end_get(queue, queue.getters[0], RequestError(CsError.INTERRUPT))
        return Done(count)

    def _serve(self, queue: Queue) -> None:
        """Complete pending `Get` requests for as long as messages are available."""
        while queue.getters and (first := queue.first()):
            getter = queue.getters[0]
            (open_handle,) = queue.handles.values()
            refusal = self._receive_error(open_handle.connection, first, getter.bytes_max)
            self._end_get(queue, getter, refusal or self._take(queue, first))

    def _receive_error(
        self, connection: ConnectionId, first: Received, bytes_max: int
    ) -> RequestError | None:
        """Return the error that keeps the reader from taking `first` now, or None."""
        if len(first.data) > bytes_max:
            return buffer_too_small_error(first)
        reader = self.context.connections[connection]
        if not self.context.has_response_space(reader, len(first.data), 0):
            return RequestError(
                CsError.TRY_AGAIN, "too many unacknowledged responses: acknowledge some and retry"
            )
        return None

    def _take(self, queue: Queue, first: Received) -> Received:
        """Dequeue `first` and return it as the reader sees it."""
        ((handle, open_handle),) = queue.handles.items()
        queue.remove_first(first)
        self._count_message(queue, first, -1)
        self._notify_capacity(queue, first.priority)
        call = queue.calls.get(first.ident)
        if call:
            call.receiver = handle
            self._taken.setdefault(handle, set()).add(first.ident)
        sender = self.redact(first.sender, self.principal_of(open_handle.connection), queue)
        is_abandoned = first.expects_reply and call is None
        return first._replace(
            sender=sender, expects_reply=call is not None, is_abandoned=is_abandoned
        )

    def _end_get(self, queue: Queue, getter: Getter, result: object) -> None:
        queue.getters.remove(getter)
        key = self.kind, queue.ident, _GET, b"%d" % getter.sequence
        self.context.deadlines.cancel(key)
        for open_handle in queue.handles.values():
            self.context.respond(open_handle.connection, getter.sequence, result)

    # -- Replies -----------------------------------------------------------------------------------

    def reply(self, connection: ConnectionId, request: wire.Reply) -> Done:
        """Deliver a reply. Only the connection that received the message may send it."""
        queue = self._by_call.get(request.message)
        call = queue and queue.calls[request.message]
        receiver = queue and call and queue.handles.get(call.receiver)
        if not queue or not call or not receiver or receiver.connection != connection:
            raise RequestError(
                CsError.NOT_EXIST, f"no sender is waiting for a reply to message {request.message}"
            )
        if len(request.data) > AIS_MESSAGE_BYTES_MAX:
            raise RequestError(
                CsError.TOO_BIG,
                f"reply too large: {len(request.data)} bytes (maximum {AIS_MESSAGE_BYTES_MAX})",
            )
        if len(request.claim) > AIS_NAME_BYTES_MAX:
            raise RequestError(
                CsError.INVALID_PARAM,
                f"sender name too long: {len(request.claim)} bytes (maximum {AIS_NAME_BYTES_MAX})",
            )
        check_timeout(request.timeout)
        self.context.begin_mutation()
        caller, size = self.context.connections[call.connection], len(request.data)
        if size > call.bytes_max or not self.context.has_response_space(caller, size, 0):
            refused = RequestError(
                CsError.NO_SPACE,
                f"reply of {size} bytes exceeds the sender's reply limit or response quota",
            )
            self._end_call(queue, request.message, refused)
            raise refused
        principal = self.redact(
            self.principal_of(connection), self.principal_of(call.connection), queue
        )
        _, data, kind, version, claim, _ = request
        result = wire.Replied(principal, self.context.timestamp, kind, version, claim, data)
        self._end_call(queue, request.message, result)
        return DONE

    def _end_call(self, queue: Queue, message: int, result: object) -> None:
        call = queue.calls.pop(message)
        del self._by_call[message], self._by_request[call.connection, call.sequence]
        if call.receiver:
            self._taken[call.receiver].remove(message)
        self.context.deadlines.cancel((self.kind, queue.ident, _CALL, b"%d" % message))
        self.context.respond(call.connection, call.sequence, result)

    def cancel_request(self, queue: Queue, connection: ConnectionId, sequence: int) -> None:
        """Fail a request that is waiting for a message or a reply with INTERRUPT."""
        refused = RequestError(CsError.INTERRUPT)
        if message := self._by_request.get((connection, sequence)):
            self._end_call(queue, message, refused)
        for getter in list(queue.getters):
            is_reader = any(handle.connection == connection for handle in queue.handles.values())
            if is_reader and getter.sequence == sequence:
                self._end_get(queue, getter, refused)

    # -- Clean-up ----------------------------------------------------------------------------------

    def on_close(self, queue: Queue, handle: int) -> None:
        """Fail pending `Get` requests and the calls that this reader has not replied to."""
        for getter in list(queue.getters):
            self._end_get(queue, getter, RequestError(CsError.BAD_HANDLE))
        for message in sorted(self._taken.get(handle, ())):
            self._end_call(queue, message, _NO_REPLY)
        self._taken.pop(handle, None)
        queue.closed = self.context.timestamp

    def on_unlink(self, queue: Queue) -> None:
        """Remove the queue from its groups."""
        self.context.collections[Kind.GROUP].remove_from_all(queue.ident)

    def settle(self, queue: Queue) -> None:
        """Start the retention period of a closed queue, unless it is persistent."""
        super().settle(queue)
        if queue.ident in self.objects and not self.is_in_use(queue):
            if not queue.attributes.is_persistent:
                queue.kept_until = add_duration(self.context.now, queue.retention)
            self._set_deadline(queue)

    def expire(self, queue: Queue, deadline_type: int, name: bytes) -> None:
        """Delete the queue after its retention period, or time out one of its requests."""
        if deadline_type == _RETENTION:
            self.remove(queue)
        elif deadline_type == _CALL:
            self._end_call(queue, int(name), RequestError(CsError.TIMEOUT))
        else:
            getter = next(getter for getter in queue.getters if getter.sequence == int(name))
            self._end_get(queue, getter, RequestError(CsError.TIMEOUT))

    def remove(self, queue: Queue) -> None:
        """Delete the queue and all of its messages."""
        self._empty(queue)
        self.on_unlink(queue)
        self.context.deadlines.cancel((self.kind, queue.ident, _RETENTION, b""))
        super().remove(queue)

    def _empty(self, queue: Queue) -> None:
        queue.taken.clear()
        for priority, area in enumerate(queue.areas):
            for message in area.messages():
                self._count_message(queue, message, -1)
                if message.ident in queue.calls:
                    self._end_call(queue, message.ident, _NO_REPLY)
            area.by_user.clear()
            area.used = 0
            self._notify_capacity(queue, priority)

    # -- Derived data and notifications ------------------------------------------------------------

    def _set_deadline(self, queue: Queue) -> None:
        self.context.deadlines.set((self.kind, queue.ident, _RETENTION, b""), queue.kept_until)

    def _count_message(self, queue: Queue, message: Received, sign: int) -> None:
        """Charge (`sign` is 1) or refund (-1) a queued message to its sender."""
        self.context.use(message.sender, Quota.MESSAGES, sign)
        sender, owner = message.sender.account, queue.owner.account
        if sender != owner:
            area = queue.ident, message.priority
            self._guest_bytes.add(area, sender, sign * len(message.data))
            self._foreign_messages.add(sender, owner, sign)

    def _notify_capacity(self, queue: Queue, priority: int) -> None:
        area = queue.areas[priority]
        is_full = area.used >= area.full if not area.is_full else area.used > area.free
        if is_full != area.is_full:
            area.is_full = is_full
            for handle, open_handle in queue.handles.items():
                notification = wire.QueueCapacity(handle, priority, is_full)
                self.context.notify(open_handle.connection, notification)

    def catch_up(self, node: int) -> Iterator[Notification]:
        """Yield `MessageArrived` for each non-empty queue whose reader on `node` wants it."""
        for queue in self.objects.values():
            for handle, open_handle in queue.handles.items():
                wants = open_handle.flags & QueueFlag.RECEIVE_CALLBACK and queue.first()
                if open_handle.connection.node == node and wants:
                    yield Notification(open_handle.connection, wire.MessageArrived(handle))

    def count(self, queue: Queue, sign: int) -> None:
        """Charge the queue's full capacity to its owner's quota."""
        super().count(queue, sign)
        self.context.use(queue.owner, Quota.BYTES, sign * sum(queue.attributes.sizes))

    def index(self, queue: Queue) -> None:
        """Register the queue and rebuild its deadlines and quota usage."""
        super().index(queue)
        self._set_deadline(queue)
        for area in queue.areas:
            for message in area.messages():
                self._count_message(queue, message, 1)
        for ident in queue.calls:
            self._index_call(queue, ident)
        for getter in queue.getters:
            self._index_getter(queue, getter)

    def _index_call(self, queue: Queue, message: int) -> None:
        call = queue.calls[message]
        self._by_call[message] = queue
        self._by_request[call.connection, call.sequence] = message
        if call.receiver:
            self._taken.setdefault(call.receiver, set()).add(message)
        key = self.kind, queue.ident, _CALL, b"%d" % message
        self.context.deadlines.set(key, call.deadline)

    def _index_getter(self, queue: Queue, getter: Getter) -> None:
        key = self.kind, queue.ident, _GET, b"%d" % getter.sequence
        self.context.deadlines.set(key, getter.deadline)


def _user_of(message: Received) -> bytes:
    return b"%d:%d:%s" % message.sender.account


def buffer_too_small_error(first: Received) -> RequestError:
    """Return the NO_SPACE error, which carries the size of the next message."""
    size = len(first.data)
    return RequestError(
        CsError.NO_SPACE, f"receive buffer too small: the next message has {size} bytes", size
    )


def _capacity_for(sender: Principal, queue: Queue, priority: int) -> int:
    """Return the size of the largest message that `sender` can ever queue, in bytes."""
    size = queue.areas[priority].size
    return size if sender.account == queue.owner.account else largest_share(size)
