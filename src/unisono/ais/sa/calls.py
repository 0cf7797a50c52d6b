"""Standard functions that need more than a single request.

These cover the service lifecycle, tracking, section iteration, event objects and locks. The
`standard_function` decorator registers each of them in `CALLS`.
"""

from collections.abc import Callable, Mapping, Sequence
from functools import partial, wraps
from itertools import count
from typing import Any, Final, NamedTuple

from unisono._base.errors import ClusterError, CsError, UsageError
from unisono.ais._client.values import Name, encoded
from unisono.ais._limits import AIS_PARTS_MAX
from unisono.ais._wire import ckpt, clm, evt, lck, msg
from unisono.ais._wire.identity import EVERYBODY
from unisono.ais._wire.lck import LockStatus
from unisono.ais._wire.objects import END, Close
from unisono.ais.sa.service import (
    VERSION,
    Function,
    Invocation,
    ObjectHandle,
    Service,
    find_object,
    find_service,
)

CALLS: Final[dict[str, Callable[..., Any]]] = {}


def standard_function(
    name: str, output_names: str = ""
) -> Callable[[Callable[..., Any]], Callable[..., Any]]:
    """Register a function under `name`, converting its exceptions to error codes.

    `output_names` lists its output parameters, separated by spaces.
    """
    output_count = len(output_names.split())

    def decorate(function: Callable[..., Any]) -> Callable[..., Any]:
        @wraps(function)
        def wrapper(*arguments: Any, **kwargs: Any) -> Any:
            try:
                result = function(*arguments, **kwargs)
            except ClusterError as error:
                return (error.code, *[None] * output_count) if output_count else error.code
            except UsageError:
                code = CsError.INVALID_PARAM
                return (code, *[None] * output_count) if output_count else code
            if not output_count:
                return CsError.OK
            return (CsError.OK, *(result if output_count > 1 else (result,)))

        wrapper.output_names = output_names  # type: ignore[attr-defined]  # read by usage()
        CALLS[name] = wrapper
        return wrapper

    return decorate


# -- lifecycle ---------------------------------------------------------------------------------


def _initialize(
    name: str,
    callbacks: Mapping[str, Callable[..., None]] | None = None,
    version: Sequence[Any] = VERSION,
    *,
    instance: str | None = None,
) -> Any:
    """Connect to the daemon and return the error code, service handle and supported version."""
    if version[0] != VERSION[0] or version[1] > VERSION[1]:
        return CsError.VERSION, None, VERSION
    try:
        service = Service(name, callbacks or {}, instance)
    except ClusterError as error:
        return error.code, None, VERSION
    service.on_notification = _on_notification
    return CsError.OK, service.handle, VERSION


def _finalize(handle: int) -> None:
    service = find_service(handle)
    service.close()
    for event in [each for each, item in _event_handles.items() if item.service is service]:
        del _event_handles[event]


def _add_lifecycle(name: str) -> None:
    CALLS[f"sa{name}Initialize"] = partial(_initialize, name)
    standard_function(f"sa{name}SelectionObjectGet", "descriptor")(
        lambda handle: find_service(handle).fileno()
    )
    standard_function(f"sa{name}Dispatch")(lambda handle, flag: find_service(handle).dispatch(flag))
    standard_function(f"sa{name}Finalize")(_finalize)


for _name in ("Clm", "Ckpt", "Evt", "Msg", "Lck"):
    _add_lifecycle(_name)


_OBJECT_NOTIFICATIONS: Final = (msg.MessageArrived, msg.GroupMembers, lck.LockWanted)
"""Notifications that can arrive before the object they refer to has been given a handle."""


def _on_notification(service: Service, notice: Any) -> None:
    """Schedule the callback for a notification."""
    if isinstance(notice, _OBJECT_NOTIFICATIONS) and not service.handle_for(notice[0]):
        service.early_notifications.append(notice)
        return
    match notice:
        case evt.EventDelivered(handle, subscription, event):
            received = Event(service, handle, event)
            callback = "saEvtEventDeliverCallback"
            service.schedule_callback(callback, subscription, received.handle, len(event.data))
        case msg.MessageArrived(handle):
            service.schedule_callback("saMsgMessageReceivedCallback", service.handle_for(handle))
        case msg.GroupMembers(handle, members, size):
            group = _tracked_group_name(service, handle)
            if group is not None:
                service.schedule_callback(
                    "saMsgQueueGroupTrackCallback", group, members, size, CsError.OK
                )
        case lck.LockWanted(lock, held, wanted, signal):
            service.schedule_callback(
                "saLckLockWaiterCallback", signal, service.handle_for(lock), held, wanted
            )
        case clm.ClusterView():
            service.schedule_callback(
                "saClmClusterTrackCallback", notice, notice.members, CsError.OK
            )
        case ckpt.SectionsChanged(handle, sections):
            service.schedule_callback("saCkptTrackCallback", service.handle_for(handle), sections)


# -- CLM and queue group tracking --------------------------------------------------------------


@standard_function("saClmClusterTrack", "view")
def track_cluster(handle: int, flags: int, items_max: int | None = None) -> Any:
    """Track the cluster membership.

    The current view is returned if `items_max` is given (-1 for no limit), and passed to the
    callback otherwise.
    """
    service = find_service(handle)
    has_callback = "saClmClusterTrackCallback" in service.callbacks
    if items_max is None and flags & clm.Track.CURRENT:
        service.require_callback("saClmClusterTrackCallback")
    space = clm.ANY_NUMBER if items_max is None else items_max
    view = service.ask(clm.TrackCluster(flags, has_callback, space))
    if not flags & clm.Track.CURRENT:
        return None
    if items_max is None:
        service.schedule_callback("saClmClusterTrackCallback", view, view.members, CsError.OK)
        service.update_readiness()
        return None
    return view


@standard_function("saMsgQueueGroupTrack", "members")
def track_group(handle: int, name: Name, flags: int, *, has_buffer: bool = False) -> Any:
    """Track a queue group.

    The current members are returned if `has_buffer` is True, and passed to the callback otherwise.
    """
    service = find_service(handle)
    if not has_buffer or flags & ~msg.GroupTrack.CURRENT:
        service.require_callback("saMsgQueueGroupTrackCallback")
    result = service.ask(msg.TrackGroup(encoded(name), flags))
    if result.handle:
        stop_group(handle, name)  # a new call replaces the previous one
        ObjectHandle(service, result.handle, encoded(name))
    if not flags & msg.GroupTrack.CURRENT:
        return None
    if not has_buffer:
        arguments = encoded(name), result.members, result.size, CsError.OK
        service.schedule_callback("saMsgQueueGroupTrackCallback", *arguments)
        service.update_readiness()
        return None
    return result.members


@standard_function("saMsgQueueGroupTrackStop")
def stop_group(handle: int, name: Name) -> None:
    """Stop tracking a queue group. Fails with NOT_EXIST if it is not being tracked."""
    service = find_service(handle)
    for tracked in list(service.objects.values()):
        if tracked.name == encoded(name):
            tracked.invalidate()
            service.ask(Close(tracked.number))
            return
    raise ClusterError(CsError.NOT_EXIST)


def _tracked_group_name(service: Service, number: int) -> Any:
    names = (each.name for each in list(service.objects.values()) if each.number == number)
    return next(names, None)


# -- CKPT section iteration --------------------------------------------------------------------


@standard_function("saCkptSectionIterationInitialize", "iteration")
def begin_iteration(handle: int, chosen: int, time: int = 0) -> int:
    """Start iterating over the sections that exist at the time of the call."""
    if chosen not in list(ckpt.SectionFilter):
        raise ClusterError(CsError.INVALID_PARAM)
    checkpoint = find_object(handle)
    request = ckpt.Iterate(checkpoint.number, ckpt.SectionFilter(chosen), time)
    names = checkpoint.service.ask(request).sections
    return ObjectHandle(checkpoint.service, checkpoint.number, list(names)).handle


@standard_function("saCkptSectionIterationNext", "section")
def next_section(handle: int) -> Any:
    """Return the next section that still exists. Fails with NO_SECTIONS at the end."""
    iteration = find_object(handle)
    names = iteration.name
    while names:
        batch = tuple(names[:AIS_PARTS_MAX])
        try:
            section = iteration.service.ask(ckpt.NextSection(iteration.number, batch))
        except ClusterError as error:
            if error.code is not CsError.NO_SECTIONS:
                raise
            del names[: len(batch)]
            continue
        del names[: section.position + 1]
        return section
    raise ClusterError(CsError.NO_SECTIONS)


@standard_function("saCkptSectionIterationFinalize")
def end_iteration(handle: int) -> None:
    """Invalidate the iteration handle."""
    find_object(handle).invalidate()


# -- EVT event objects -------------------------------------------------------------------------

_events: Final = count(1)
_event_handles: Final[dict[int, "Event"]] = {}


class Attributes(NamedTuple):
    """The attributes of an event that is to be published."""

    patterns: tuple[bytes, ...] = ()
    priority: int = evt.LOWEST_PRIORITY
    retention: int = 0
    publisher: bytes = b""


class Event:
    """An event that the application has allocated or received."""

    def __init__(self, service: Service, channel: int, received: evt.Event | None = None) -> None:
        self.service = service
        self.channel = channel
        """The session's handle for the channel."""
        self.received = received
        self.attributes = Attributes()
        self.handle = next(_events)
        _event_handles[self.handle] = self


def find_event(handle: int) -> Event:
    """Return the event for `handle`, or raise ClusterError with code BAD_HANDLE."""
    event_object = _event_handles.get(handle)
    if event_object is None or not event_object.service.is_open:
        raise ClusterError(CsError.BAD_HANDLE)
    return event_object


@standard_function("saEvtEventAllocate", "event")
def allocate_event(handle: int) -> int:
    """Allocate an event for publication on the channel."""
    channel = find_object(handle)
    return Event(channel.service, channel.number).handle


@standard_function("saEvtEventFree")
def free_event(handle: int) -> None:
    """Invalidate the event handle."""
    find_event(handle)
    del _event_handles[handle]


@standard_function("saEvtEventAttributesSet")
def set_attributes(
    handle: int, patterns: Sequence[bytes], priority: int, retention: int, publisher: Name = b""
) -> None:
    """Set the attributes of an allocated event."""
    event_object = find_event(handle)
    if event_object.received:
        raise ClusterError(CsError.ACCESS, "cannot change the attributes of a received event")
    if not 0 <= priority <= evt.LOWEST_PRIORITY:
        raise ClusterError(CsError.INVALID_PARAM)
    event_object.attributes = Attributes(tuple(patterns), priority, retention, encoded(publisher))


@standard_function(
    "saEvtEventAttributesGet", "patterns priority retention publisher published number"
)
def get_attributes(handle: int) -> tuple[Any, ...]:
    """Return an event's patterns, priority, retention, publisher name, publish time and ID."""
    event_object = find_event(handle)
    if (event := event_object.received) is None:
        return (*event_object.attributes, clm.UNKNOWN_TIME, 0)
    return (
        event.patterns, event.priority, event.retention, event.claim, event.published, event.ident,
    )  # fmt: skip


@standard_function("saEvtEventDataGet", "data")
def get_data(handle: int) -> bytes:
    """Return the data of a received event."""
    event_object = find_event(handle)
    if event_object.received is None:
        raise ClusterError(CsError.BAD_HANDLE)
    return event_object.received.data


@standard_function("saEvtEventSenderGet", "sender")
def get_sender(handle: int) -> Any:
    """Return the publisher's kernel-verified credentials. This is an extension to the standard."""
    event_object = find_event(handle)
    if event_object.received is None:
        raise ClusterError(CsError.BAD_HANDLE)
    return event_object.received.sender


@standard_function("saEvtEventPublish", "number")
def publish_event(handle: int, data: bytes = b"") -> Any:
    """Publish an allocated event and return its ID."""
    event_object = find_event(handle)
    patterns, priority, retention, publisher = event_object.attributes
    request = evt.Publish(event_object.channel, patterns, data, priority, retention, publisher)
    return event_object.service.ask(request).event


@standard_function("saEvtEventSubscribe")
def subscribe(handle: int, filters: Sequence[tuple[int, bytes]], subscription: int) -> None:
    """Subscribe to events from all senders, since the standard cannot filter by sender."""
    channel = find_object(handle)
    channel.service.require_callback("saEvtEventDeliverCallback")
    if any(filter_type not in list(evt.FilterKind) for filter_type, _ in filters):
        raise ClusterError(CsError.INVALID_PARAM)
    converted = tuple(
        evt.Filter(evt.FilterKind(filter_type), data) for filter_type, data in filters
    )
    channel.service.ask(evt.Subscribe(channel.number, subscription, converted, EVERYBODY))


# -- LCK -------------------------------------------------------------------------------------------


@standard_function("saLckOptionCheck", "options")
def check_options(handle: int) -> int:
    """Return the supported options: orphan locks and deadlock detection."""
    find_service(handle)
    return 3


def _check_lock(mode: int) -> lck.LockMode:
    if mode not in list(lck.LockMode):
        raise ClusterError(CsError.INVALID_PARAM)
    return lck.LockMode(mode)


@standard_function("saLckResourceLock", "lock status")
def lock_resource(
    handle: int, mode: int, flags: int = 0, signal: int = 0, timeout: int = END
) -> tuple[int | None, LockStatus]:
    """Acquire a lock, and return its handle and the lock status."""
    resource = find_object(handle)
    request = lck.Lock(resource.number, _check_lock(mode), flags, signal, timeout)
    locked = resource.service.ask(request, timeout)
    lock = ObjectHandle(resource.service, locked.lock).handle if locked.lock else None
    return lock, locked.status


_GRANT: Final = Function(
    lambda: None,
    lambda result: (result.status,),
    callback="saLckLockGrantCallback",
    output_names="status",
)


@standard_function("saLckResourceLockAsync", "lock")
def begin_lock(handle: int, invocation: int, signal: int, mode: int, flags: int = 0) -> int:
    """Request a lock and return its handle, which is valid once the callback reports a grant."""
    resource = find_object(handle)
    resource.service.require_callback(_GRANT.callback)
    request = lck.Lock(resource.number, _check_lock(mode), flags, signal)
    lock = ObjectHandle(resource.service, 0)
    resource.service.begin(request, Invocation(_GRANT, invocation, lock))
    return lock.handle
