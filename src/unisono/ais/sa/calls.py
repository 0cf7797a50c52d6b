"""Functions of the standard that are more than one request: life cycle, tracking, events, locks.

Interface:   `CALLS`, by name; `function` adds one.
"""

from collections.abc import Callable, Mapping, Sequence
from functools import partial, wraps
from itertools import count
from typing import Any, Final, NamedTuple

from unisono._base.errors import ClusterError, CsError, UsageError
from unisono.ais._client.values import EVERYBODY, Name, encoded
from unisono.ais._limits import AIS_PARTS_MAX
from unisono.ais._wire import ckpt, clm, evt, lck, msg
from unisono.ais._wire.lck import LockStatus
from unisono.ais._wire.objects import END, Close
from unisono.ais.sa.service import (
    VERSION,
    Function,
    Invocation,
    Opening,
    Service,
    find_opening,
    find_service,
)

CALLS: Final[dict[str, Callable[..., Any]]] = {}


def function(name: str, gives: str = "") -> Callable[[Callable[..., Any]], Callable[..., Any]]:
    """Make a function that returns a code, and its output parameters, of one that raises."""
    outs = len(gives.split())

    def decorate(function: Callable[..., Any]) -> Callable[..., Any]:
        @wraps(function)
        def coded(*arguments: Any, **more: Any) -> Any:
            try:
                result = function(*arguments, **more)
            except ClusterError as reason:
                return (reason.code, *[None] * outs) if outs else reason.code
            except UsageError:
                code = CsError.INVALID_PARAM
                return (code, *[None] * outs) if outs else code
            if not outs:
                return CsError.OK
            return (CsError.OK, *(result if outs > 1 else (result,)))

        coded.gives = gives  # type: ignore[attr-defined]  # for `usage`
        CALLS[name] = coded
        return coded

    return decorate


# -- life cycle ------------------------------------------------------------------------------------


def _initialize(
    name: str,
    callbacks: Mapping[str, Callable[..., None]] | None = None,
    version: Sequence[Any] = VERSION,
    *,
    instance: str | None = None,
) -> Any:
    """`callbacks` by name. The service's handle, and the version that is supported."""
    if version[0] != VERSION[0] or version[1] > VERSION[1]:
        return CsError.VERSION, None, VERSION
    try:
        service = Service(name, callbacks or {}, instance)
    except ClusterError as reason:
        return reason.code, None, VERSION
    service.read_notice = _on_notice
    return CsError.OK, service.handle, VERSION


def _finalize(handle: int) -> None:
    service = find_service(handle)
    service.close()
    for event in [each for each, found in _event_handles.items() if found.service is service]:
        del _event_handles[event]


def _add_life_cycle(name: str) -> None:
    CALLS[f"sa{name}Initialize"] = partial(_initialize, name)
    function(f"sa{name}SelectionObjectGet", "descriptor")(
        lambda handle: find_service(handle).fileno()
    )
    function(f"sa{name}Dispatch")(lambda handle, flag: find_service(handle).dispatch(flag))
    function(f"sa{name}Finalize")(_finalize)


for _name in ("Clm", "Ckpt", "Evt", "Msg", "Lck"):
    _add_life_cycle(_name)


_ABOUT_OPENINGS: Final = (msg.MessageArrived, msg.GroupMembers, lck.LockWanted)
"""Notices that can come before the program has a number for what they are about."""


def _on_notice(service: Service, notice: Any) -> None:
    """Which callback it is for."""
    if isinstance(notice, _ABOUT_OPENINGS) and not service.own(notice[0]):
        service.early.append(notice)
        return
    match notice:
        case evt.EventDelivered(handle, subscription, event):
            made = Event(service, handle, event)
            callback = "saEvtEventDeliverCallback"
            service.later(callback, subscription, made.handle, len(event.data))
        case msg.MessageArrived(handle):
            service.later("saMsgMessageReceivedCallback", service.own(handle))
        case msg.GroupMembers(handle, members, size):
            group = _tracked(service, handle)
            if group is not None:
                service.later("saMsgQueueGroupTrackCallback", group, members, size, CsError.OK)
        case lck.LockWanted(lock, held, wanted, signal):
            service.later("saLckLockWaiterCallback", signal, service.own(lock), held, wanted)
        case clm.ClusterView():
            service.later("saClmClusterTrackCallback", notice, notice.members, CsError.OK)
        case ckpt.SectionsChanged(handle, sections):
            service.later("saCkptTrackCallback", service.own(handle), sections)


# -- CLM, and groups of queues: tracking -----------------------------------------------------------


@function("saClmClusterTrack", "view")
def track_cluster(handle: int, flags: int, items_max: int | None = None) -> Any:
    """The view, if there is space for `items_max` nodes (-1: all); else the callback gets it."""
    service = find_service(handle)
    has_callback = "saClmClusterTrackCallback" in service.callbacks
    if items_max is None and flags & clm.Track.CURRENT:
        service.needs("saClmClusterTrackCallback")
    space = clm.ANY_NUMBER if items_max is None else items_max
    view = service.ask(clm.TrackCluster(flags, has_callback, space))
    if not flags & clm.Track.CURRENT:
        return None
    if items_max is None:
        service.later("saClmClusterTrackCallback", view, view.members, CsError.OK)
        service.mark()
        return None
    return view


@function("saMsgQueueGroupTrack", "members")
def track_group(handle: int, name: Name, flags: int, *, has_buffer: bool = False) -> Any:
    """The members, if there is a buffer for them; else the callback gets them."""
    service = find_service(handle)
    if not has_buffer or flags & ~msg.GroupTrack.CURRENT:
        service.needs("saMsgQueueGroupTrackCallback")
    found = service.ask(msg.TrackGroup(encoded(name), flags))
    if found.handle:
        stop_group(handle, name)  # another call replaces what was wanted
        Opening(service, found.handle, encoded(name))
    if not flags & msg.GroupTrack.CURRENT:
        return None
    if not has_buffer:
        arguments = encoded(name), found.members, found.size, CsError.OK
        service.later("saMsgQueueGroupTrackCallback", *arguments)
        service.mark()
        return None
    return found.members


@function("saMsgQueueGroupTrackStop")
def stop_group(handle: int, name: Name) -> None:
    """No more callbacks about this group. NOT_EXIST if it is not tracked."""
    service = find_service(handle)
    for opening in list(service.openings.values()):
        if opening.name == encoded(name):
            opening.forget()
            service.ask(Close(opening.number))
            return
    raise ClusterError(CsError.NOT_EXIST)


def _tracked(service: Service, number: int) -> Any:
    names = (each.name for each in list(service.openings.values()) if each.number == number)
    return next(names, None)


# -- CKPT: iterations ------------------------------------------------------------------------------


@function("saCkptSectionIterationInitialize", "iteration")
def begin_iteration(handle: int, chosen: int, time: int = 0) -> int:
    """The names are those of now."""
    if chosen not in list(ckpt.SectionFilter):
        raise ClusterError(CsError.INVALID_PARAM)
    checkpoint = find_opening(handle)
    request = ckpt.Iterate(checkpoint.number, ckpt.SectionFilter(chosen), time)
    names = checkpoint.service.ask(request).sections
    return Opening(checkpoint.service, checkpoint.number, list(names)).handle


@function("saCkptSectionIterationNext", "section")
def next_section(handle: int) -> Any:
    """The next section that is still there; NO_SECTIONS at the end."""
    iteration = find_opening(handle)
    names = iteration.name
    while names:
        some = tuple(names[:AIS_PARTS_MAX])
        try:
            section = iteration.service.ask(ckpt.NextSection(iteration.number, some))
        except ClusterError as reason:
            if reason.code is not CsError.NO_SECTIONS:
                raise
            del names[: len(some)]
            continue
        del names[: section.position + 1]
        return section
    raise ClusterError(CsError.NO_SECTIONS)


@function("saCkptSectionIterationFinalize")
def end_iteration(handle: int) -> None:
    """Nothing is left of it."""
    find_opening(handle).forget()


# -- EVT: events as objects ------------------------------------------------------------------------

_events: Final = count(1)
_event_handles: Final[dict[int, "Event"]] = {}


class Attributes(NamedTuple):
    """Of an event."""

    patterns: tuple[bytes, ...] = ()
    priority: int = evt.LOWEST_PRIORITY
    retention: int = 0
    publisher: bytes = b""


class Event:
    """One that the program makes, or has got."""

    def __init__(self, service: Service, channel: int, received: evt.Event | None = None) -> None:
        self.service = service
        self.channel = channel
        """By the daemon's number."""
        self.received = received
        self.attributes = Attributes()
        self.handle = next(_events)
        _event_handles[self.handle] = self


def find_event(handle: int) -> Event:
    """Of this handle. ClusterError BAD_HANDLE."""
    found = _event_handles.get(handle)
    if found is None or not found.service.is_open:
        raise ClusterError(CsError.BAD_HANDLE)
    return found


@function("saEvtEventAllocate", "event")
def allocate_event(handle: int) -> int:
    """A new event for this channel."""
    channel = find_opening(handle)
    return Event(channel.service, channel.number).handle


@function("saEvtEventFree")
def free_event(handle: int) -> None:
    """The program needs it no more."""
    find_event(handle)
    del _event_handles[handle]


@function("saEvtEventAttributesSet")
def set_attributes(
    handle: int, patterns: Sequence[bytes], priority: int, retention: int, publisher: Name = b""
) -> None:
    """Of an event that the program makes."""
    found = find_event(handle)
    if found.received:
        raise ClusterError(CsError.ACCESS, "an event that was received cannot be changed")
    if not 0 <= priority <= evt.LOWEST_PRIORITY:
        raise ClusterError(CsError.INVALID_PARAM)
    found.attributes = Attributes(tuple(patterns), priority, retention, encoded(publisher))


@function("saEvtEventAttributesGet", "patterns priority retention publisher published number")
def get_attributes(handle: int) -> tuple[Any, ...]:
    """Patterns, priority, retention, publisher's name, time, number."""
    found = find_event(handle)
    if (event := found.received) is None:
        return (*found.attributes, clm.UNKNOWN_TIME, 0)
    return (
        event.patterns, event.priority, event.retention, event.claim, event.published, event.ident,
    )  # fmt: skip


@function("saEvtEventDataGet", "data")
def get_data(handle: int) -> bytes:
    """Of an event that was received."""
    found = find_event(handle)
    if found.received is None:
        raise ClusterError(CsError.BAD_HANDLE)
    return found.received.data


@function("saEvtEventSenderGet", "sender")
def get_sender(handle: int) -> Any:
    """Not in the standard: who published it, as his node's kernel says."""
    found = find_event(handle)
    if found.received is None:
        raise ClusterError(CsError.BAD_HANDLE)
    return found.received.sender


@function("saEvtEventPublish", "number")
def publish_event(handle: int, data: bytes = b"") -> Any:
    """The event's number."""
    found = find_event(handle)
    patterns, priority, retention, publisher = found.attributes
    request = evt.Publish(found.channel, patterns, data, priority, retention, publisher)
    return found.service.ask(request).event


@function("saEvtEventSubscribe")
def subscribe(handle: int, filters: Sequence[tuple[int, bytes]], subscription: int) -> None:
    """The standard knows no filter by sender: everybody whom the channel admits."""
    channel = find_opening(handle)
    channel.service.needs("saEvtEventDeliverCallback")
    if any(kind not in list(evt.FilterKind) for kind, _ in filters):
        raise ClusterError(CsError.INVALID_PARAM)
    made = tuple(evt.Filter(evt.FilterKind(kind), data) for kind, data in filters)
    channel.service.ask(evt.Subscribe(channel.number, subscription, made, EVERYBODY))


# -- LCK -------------------------------------------------------------------------------------------


@function("saLckOptionCheck", "options")
def check_options(handle: int) -> int:
    """Orphans and the search for deadlocks."""
    find_service(handle)
    return 3


def _check_lock(mode: int) -> lck.LockMode:
    if mode not in list(lck.LockMode):
        raise ClusterError(CsError.INVALID_PARAM)
    return lck.LockMode(mode)


@function("saLckResourceLock", "lock status")
def lock_resource(
    handle: int, mode: int, flags: int = 0, signal: int = 0, timeout: int = END
) -> tuple[int | None, LockStatus]:
    """The lock's handle, and what became of the request."""
    resource = find_opening(handle)
    request = lck.Lock(resource.number, _check_lock(mode), flags, signal, timeout)
    locked = resource.service.ask(request, timeout)
    lock = Opening(resource.service, locked.lock).handle if locked.lock else None
    return lock, locked.status


_GRANT: Final = Function(
    lambda: None, lambda result: (result.status,), callback="saLckLockGrantCallback", gives="status"
)


@function("saLckResourceLockAsync", "lock")
def begin_lock(handle: int, invocation: int, signal: int, mode: int, flags: int = 0) -> int:
    """The lock's handle, which means something when the callback says that it is granted."""
    resource = find_opening(handle)
    resource.service.needs(_GRANT.callback)
    request = lck.Lock(resource.number, _check_lock(mode), flags, signal)
    lock = Opening(resource.service, 0)
    resource.service.begin(request, Invocation(_GRANT, invocation, lock))
    return lock.handle
