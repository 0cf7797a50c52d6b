"""The standard functions that send messages and track queue groups (MSG)."""

from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Any, Final

from unisono._base.errors import ClusterError, CsError
from unisono.ais.client.core import Refusal
from unisono.ais.client.values import Name, encoded
from unisono.ais.limits import AIS_OBJECTS_MAX, AIS_REQUEST_WINDOW
from unisono.ais.sa.functions import standard_function
from unisono.ais.sa.service import ObjectHandle, Service, find_service
from unisono.ais.services.arguments import check_send
from unisono.ais.wire import msg
from unisono.ais.wire.objects import END, Close

DELIVERED_ACK: Final = 1
_DELIVERED: Final = "saMsgMessageDeliveredCallback"
_TRACK: Final = "saMsgQueueGroupTrackCallback"
_DELIVERY_ERRORS: Final = (CsError.QUEUE_FULL, CsError.NO_SPACE)
"""The errors that an asynchronous call reports through its callback, if it has asked for one."""

# -- Sending ---------------------------------------------------------------------------------------


def _send_request(to: Name, message: msg.Send, **fields: Any) -> msg.Send:
    request = message._replace(destination=encoded(to), **fields)
    check_send(request)
    return request


def _reply_request(reply: msg.Send, sender: int, timeout: int) -> msg.Reply:
    if not sender:
        raise ClusterError(CsError.INVALID_PARAM, "the sender did not ask for a reply")
    return msg.Reply(sender, reply.data, reply.type, reply.version, reply.claim, timeout)


def _send_error(refusal: Refusal) -> CsError:
    """Return the standard's code for a refused message that had passed `check_send`.

    TOO_BIG is reserved for the limit of the implementation, rather than that of one queue.
    """
    return CsError.QUEUE_FULL if refusal.code is CsError.TOO_BIG else refusal.code


def _send(service: Service, request: msg.Send) -> Any:
    try:
        return service.ask(request, request.timeout)
    except Refusal as refusal:
        raise ClusterError(_send_error(refusal)) from refusal


@standard_function("saMsgMessageSend")
def send(handle: int, to: Name, message: msg.Send, timeout: int) -> None:
    """Send a message to a queue or group, and wait until it has been queued."""
    _send(find_service(handle, "Msg"), _send_request(to, message, timeout=timeout))


@standard_function("saMsgMessageSendReceive", "reply sent")
def send_receive(
    handle: int, to: Name, message: msg.Send, timeout: int, reply_bytes_max: int
) -> tuple[msg.Replied, int]:
    """Send a message, and return the reply and the time at which that was sent."""
    service = find_service(handle, "Msg")
    request = _send_request(to, message, timeout=timeout, reply_bytes_max=reply_bytes_max)
    replied = _send(service, request)
    return replied, replied.sent


@standard_function("saMsgMessageReply")
def send_reply(handle: int, reply: msg.Send, sender: int, timeout: int) -> None:
    """Reply to the message for which `saMsgMessageGet` returned the ID `sender`."""
    find_service(handle, "Msg").ask(_reply_request(reply, sender, timeout), timeout)


@standard_function("saMsgMessageSendAsync")
def send_async(
    handle: int, invocation: int, to: Name, message: msg.Send, ack_flags: int = DELIVERED_ACK
) -> None:
    """Send a message, and report its delivery through the callback if `ack_flags` asks for it.

    The call waits for the daemon unless the destination is known to be valid and a callback can
    report a failure. It also waits when the window of requests in flight is full.
    """
    service = find_service(handle, "Msg")
    _check_ack_flags(service, ack_flags)
    request = _send_request(to, message)
    is_known = request.destination in service.destinations
    if ack_flags and is_known and len(service.invocations) < AIS_REQUEST_WINDOW:
        service.ensure_connected()
        service.begin(request, partial(_on_sent, service, invocation, request.destination))
        return
    service.destinations.discard(request.destination)
    _deliver(service, invocation, ack_flags, partial(_send, service, request))
    if len(service.destinations) >= AIS_OBJECTS_MAX:
        service.destinations.clear()
    service.destinations.add(request.destination)


@standard_function("saMsgMessageReplyAsync")
def reply_async(
    handle: int, invocation: int, reply: msg.Send, sender: int, ack_flags: int = DELIVERED_ACK
) -> None:
    """Reply to a message, and report the delivery through the callback if `ack_flags` asks for it.

    The call waits for the daemon, which alone knows whether the sender is still waiting.
    """
    service = find_service(handle, "Msg")
    _check_ack_flags(service, ack_flags)
    request = _reply_request(reply, sender, END)
    _deliver(service, invocation, ack_flags, partial(service.ask, request))


def _check_ack_flags(service: Service, ack_flags: int) -> None:
    if ack_flags & ~DELIVERED_ACK:
        raise ClusterError(CsError.BAD_FLAGS)
    if ack_flags:
        service.require_callback(_DELIVERED)


def _deliver(service: Service, invocation: int, ack_flags: int, ask: Callable[[], Any]) -> None:
    """Execute an asynchronous call to completion, and raise any error that no callback reports."""
    code = CsError.OK
    try:
        ask()
    except ClusterError as error:
        if not ack_flags or error.code not in _DELIVERY_ERRORS:
            raise
        code = error.code
    service.collect_answers()  # keeps the callbacks in the order of the calls
    if ack_flags:
        service.schedule_callback(_DELIVERED, invocation, code)
    service.update_readiness()


def _on_sent(service: Service, invocation: int, destination: bytes, answer: Any) -> None:
    code = _send_error(answer) if isinstance(answer, Refusal) else CsError.OK
    if code is not CsError.OK:
        service.destinations.discard(destination)
    service.schedule_callback(_DELIVERED, invocation, code)


# -- Queue group tracking --------------------------------------------------------------------------


class Tracker(ObjectHandle):
    """The tracking of one queue group, which the application refers to by the group's name."""

    def on_change(self, group: msg.GroupMembers) -> None:
        """Schedule the callback for a change of the members."""
        self.service.schedule_callback(_TRACK, self.name, group, group.size, CsError.OK, owner=self)

    def on_deleted(self) -> None:
        """End the tracking with an error, because the group is gone or no longer accessible."""
        self.invalidate()
        self.service.schedule_callback(_TRACK, self.name, None, 0, CsError.NOT_EXIST)


def _find_trackers(service: Service, name: Name) -> list[Tracker]:
    objects = list(service.objects.values())
    return [each for each in objects if isinstance(each, Tracker) and each.name == encoded(name)]


@standard_function("saMsgQueueGroupTrack", "group")
def track_group(handle: int, name: Name, flags: int, items_max: int | None = None) -> Any:
    """Track a queue group.

    The current members are returned if `items_max` is given (-1 for no limit), and passed to the
    callback otherwise.
    """
    service = find_service(handle, "Msg")
    wants_current = flags & msg.GroupTrack.CURRENT
    if items_max is None or flags & ~msg.GroupTrack.CURRENT:
        service.require_callback(_TRACK)
    if wants_current and items_max is not None and (not items_max or items_max < -1):
        raise ClusterError(CsError.INVALID_PARAM)
    previous = _find_trackers(service, name)
    group = service.ask(msg.TrackGroup(encoded(name), flags))
    if wants_current and items_max is not None and 0 < items_max < group.size:
        if group.handle:
            service.ask(Close(group.handle))
        raise ClusterError(CsError.NO_SPACE)
    if wants_current and items_max is None:
        service.schedule_callback(_TRACK, encoded(name), group, group.size, CsError.OK)
    if group.handle:
        Tracker(service, group.handle, encoded(name))
        for tracker in previous:  # a new call replaces the previous one
            with suppress(ClusterError):
                tracker.close()
            tracker.invalidate()
    service.update_readiness()
    return group if wants_current and items_max is not None else None


@standard_function("saMsgQueueGroupTrackStop")
def stop_group(handle: int, name: Name) -> None:
    """Stop tracking a queue group. Fails with NOT_EXIST if it is not being tracked."""
    trackers = _find_trackers(find_service(handle, "Msg"), name)
    if not trackers:
        raise ClusterError(CsError.NOT_EXIST)
    try:
        trackers[0].close()
    except ClusterError as error:
        if error.code is not CsError.BAD_HANDLE:
            raise
        raise ClusterError(CsError.NOT_EXIST, "the group has been deleted") from error
