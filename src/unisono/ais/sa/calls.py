"""The standard functions, except those that `locks`, `messages` and `timers` implement.

Most of them map to a single request, and are entries of the table `FUNCTIONS`. An entry converts
the function's parameters, other than the leading handle, to a request. Those with an asynchronous
form check their arguments, which that form must reject immediately if they are invalid.

The others keep state in the client or need several requests. Importing this module registers them
in `functions.CALLS`.
"""

from collections.abc import Callable, Mapping, Sequence
from functools import partial, wraps
from typing import Any, Final, NamedTuple

from unisono._base.errors import ClusterError, CsError
from unisono.ais.client.core import Refusal, is_unknown
from unisono.ais.client.read_ahead import ReadAhead
from unisono.ais.client.sync.backend import now
from unisono.ais.client.values import Name, encoded
from unisono.ais.limits import (
    AIS_AREA_BYTES_MAX,
    AIS_EVENT_BYTES_MAX,
    AIS_MESSAGE_BYTES_MAX,
    AIS_PATTERN_BYTES_MAX,
    AIS_PATTERNS_MAX,
    AIS_QUEUES_PER_GROUP_MAX,
    AIS_RETENTION_NS_MAX,
)
from unisono.ais.sa.callbacks import guard_callbacks
from unisono.ais.sa.functions import CALLS, Function, service_of, standard_function
from unisono.ais.sa.messages import Tracker
from unisono.ais.sa.service import (
    LATEST,
    VERSION,
    Handle,
    ObjectHandle,
    Service,
    find,
    find_object,
    find_service,
    is_supported,
)
from unisono.ais.services.arguments import (
    check_name,
    check_open_channel,
    check_open_checkpoint,
    check_open_queue,
)
from unisono.ais.wire import ckpt, clm, evt, lck, msg
from unisono.ais.wire.ckpt import CheckpointAttributes, Part
from unisono.ais.wire.msg import PRIORITIES, GetQueueStatus, QueueAttributes
from unisono.ais.wire.objects import END, EVERYBODY, Closed, GetLimits, Kind, Quota, Unlink

_SYNCHRONIZED: Final = "saCkptCheckpointSynchronizeCallback"
_DELIVER: Final = "saEvtEventDeliverCallback"
_MESSAGE_METADATA_BYTES: Final = 0
"""Only a message's data counts towards the capacity of its queue."""


# -- Initialization, dispatch and closing ----------------------------------------------------------


def _initialize(
    name: str,
    callbacks: Mapping[str, Callable[..., None]] | None = None,
    version: Sequence[Any] = VERSION,
    *,
    instance: str | None = None,
) -> Any:
    """Connect to the daemon and return the error code, service handle and latest version."""
    if not is_supported(name, version):
        return CsError.VERSION, None, LATEST[name]
    try:
        service = Service(name, guard_callbacks(callbacks), instance)
    except ClusterError as error:
        return error.code, None, LATEST[name]
    service.on_notification = partial(_on_notification, service)
    return CsError.OK, service.handle, LATEST[name]


def _on_notification(service: Service, target: ObjectHandle | None, notification: Any) -> None:
    """Schedule the callback for a notification about `target`, or about the cluster."""
    schedule = partial(service.schedule_callback, owner=target)
    match notification, target:
        case clm.ClusterView(members=members), _:
            schedule("saClmClusterTrackCallback", notification, members, CsError.OK)
        case msg.GroupMembers(), Tracker() as tracker:
            tracker.on_change(notification)
        case Closed(), Tracker() as tracker:
            tracker.on_deleted()
        case evt.EventDelivered(), ObjectHandle() as channel:
            on_event(channel, notification)
        case msg.MessageArrived(), ObjectHandle(handle=queue):
            schedule("saMsgMessageReceivedCallback", queue)
        case lck.LockWanted(_, held, wanted, signal), ObjectHandle(handle=lock):
            schedule("saLckLockWaiterCallback", signal, lock, held, wanted)
        case ckpt.SectionsChanged(_, sections), ObjectHandle(handle=checkpoint):
            schedule("saCkptTrackCallback", checkpoint, sections)


def _add_lifecycle(name: str) -> None:
    CALLS[f"sa{name}Initialize"] = partial(_initialize, name)
    standard_function(f"sa{name}SelectionObjectGet", "descriptor")(
        lambda handle: find_service(handle, name).fileno()
    )
    standard_function(f"sa{name}Dispatch")(
        lambda handle, flag: find_service(handle, name).dispatch(flag)
    )
    standard_function(f"sa{name}Finalize")(lambda handle: find_service(handle, name).close())


def _add_close(name: str) -> None:
    standard_function(name)(lambda handle: find_object(handle, service_of(name)).close())


for _name in ("Clm", "Ckpt", "Evt", "Msg", "Lck"):
    _add_lifecycle(_name)
for _name in ("CkptCheckpoint", "EvtChannel", "MsgQueue", "LckResource"):
    _add_close(f"sa{_name}Close")


# -- Cluster membership (CLM) ----------------------------------------------------------------------


@standard_function("saClmClusterTrack", "view")
def track_cluster(handle: int, flags: int, items_max: int | None = None) -> Any:
    """Track the cluster membership.

    The current view is returned if `items_max` is given (-1 for no limit), and passed to the
    callback otherwise.
    """
    service = find_service(handle, "Clm")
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


# -- Checkpoints (CKPT) ----------------------------------------------------------------------------


class Iteration(Handle):
    """The sections that an iteration has yet to return."""

    def __init__(self, checkpoint: ObjectHandle, names: Sequence[bytes]) -> None:
        self.checkpoint = checkpoint
        self.sections = ReadAhead[ckpt.SectionStatus](names)
        super().__init__(checkpoint)


@standard_function("saCkptCheckpointSynchronizeAsync")
def synchronize(handle: int, invocation: int) -> None:
    """Synchronize the replicas and schedule the callback.

    Only the daemon can tell whether the call is valid. That check is all the work there is, since
    every replica applies every write in the same order.
    """
    checkpoint = find_object(handle, "Ckpt")
    service = checkpoint.service
    service.require_callback(_SYNCHRONIZED)
    service.ask(ckpt.Synchronize(checkpoint.number))
    service.schedule_callback(_SYNCHRONIZED, invocation, CsError.OK, owner=checkpoint)
    service.update_readiness()


def read_request(checkpoint: ObjectHandle, ranges: Sequence[Sequence[Any]]) -> ckpt.Read:
    """Return the request for a read, in which no size may exceed the maximum section size."""
    converted = tuple(ckpt.Range(encoded(name), *rest) for name, *rest in ranges)
    for index, each in enumerate(converted):
        if each.size != END and each.size > _section_bytes_max(checkpoint):
            raise Refusal(CsError.INVALID_PARAM, part=index)
    return ckpt.Read(checkpoint.number, converted)


def _section_bytes_max(checkpoint: ObjectHandle) -> int:
    if checkpoint.section_bytes_max is None:
        status = checkpoint.service.ask(ckpt.GetCheckpointStatus(checkpoint.number))
        checkpoint.section_bytes_max = int(status.attributes.section_bytes_max)
    return checkpoint.section_bytes_max


@standard_function("saCkptSectionIterationInitialize", "iteration")
def begin_iteration(handle: int, chosen: int, time: int = 0) -> int:
    """Start iterating over the sections that exist at the time of the call."""
    checkpoint = find_object(handle, "Ckpt")
    if chosen not in list(ckpt.SectionFilter):
        raise ClusterError(CsError.INVALID_PARAM)
    request = ckpt.Iterate(checkpoint.number, ckpt.SectionFilter(chosen), time)
    return Iteration(checkpoint, checkpoint.service.ask(request).sections).handle


@standard_function("saCkptSectionIterationNext", "section")
def next_section(handle: int) -> Any:
    """Return the next section that still exists. Fails with NO_SECTIONS at the end."""
    iteration = find(handle, Iteration)
    checkpoint, sections = iteration.checkpoint, iteration.sections
    while sections:
        if wanted := sections.list_wanted(now()):
            page = _read_statuses(checkpoint, wanted)
            sections.fill(page, checkpoint.service.link.connection.core, now())
        if (status := sections.take()[1]) is not None:
            return status
    raise ClusterError(CsError.NO_SECTIONS)


def _read_statuses(checkpoint: ObjectHandle, names: tuple[bytes, ...]) -> list[Any]:
    """Return the status of one or more leading sections, with None for those that are missing."""
    service = checkpoint.service
    if service.link.connection.core.may_use_level_6:
        try:
            return [*service.ask(ckpt.GetSections(checkpoint.number, names)).statuses]
        except Refusal as error:
            if not is_unknown(error):
                raise
    try:
        status = service.ask(ckpt.NextSection(checkpoint.number, names))
    except Refusal as error:
        if error.code is not CsError.NO_SECTIONS:
            raise
        return [None] * len(names)
    return [*[None] * status.position, status]


@standard_function("saCkptSectionIterationFinalize")
def end_iteration(handle: int) -> None:
    """Invalidate the iteration handle."""
    find(handle, Iteration).invalidate()


# -- Events (EVT) ----------------------------------------------------------------------------------


class Attributes(NamedTuple):
    """The attributes of an event that is to be published."""

    patterns: tuple[bytes, ...] = ()
    priority: int = evt.LOWEST_PRIORITY
    retention: int = 0
    publisher: bytes = b""


class Event(Handle):
    """An event that the application has allocated or received. Closing its channel frees it."""

    def __init__(self, channel: ObjectHandle, received: evt.Event | None = None) -> None:
        self.channel = channel
        self.received = received
        self.attributes = Attributes()
        super().__init__(channel)


def on_event(channel: ObjectHandle, delivered: evt.EventDelivered) -> None:
    """Schedule the callback for an event, unless its subscription has ended in the meantime."""
    if delivered.subscription in channel.subscriptions or delivered.event.ident == evt.LOST:
        event = Event(channel, delivered.event)
        arguments = delivered.subscription, event.handle, len(delivered.event.data)
        channel.service.schedule_callback(_DELIVER, *arguments, owner=event)


@standard_function("saEvtEventAllocate", "event")
def allocate_event(handle: int) -> int:
    """Allocate an event for publication on the channel."""
    return Event(find_object(handle, "Evt")).handle


@standard_function("saEvtEventFree")
def free_event(handle: int) -> None:
    """Invalidate the event handle."""
    find(handle, Event).invalidate()


@standard_function("saEvtEventAttributesSet")
def set_attributes(
    handle: int,
    patterns: Sequence[bytes],
    priority: int,
    retention: int,
    publisher: Name | None = None,
) -> None:
    """Set the attributes of an allocated event. A `publisher` of None is left unchanged."""
    event_object = find(handle, Event)
    if event_object.received:
        raise ClusterError(CsError.ACCESS, "cannot change the attributes of a received event")
    if not 0 <= priority <= evt.LOWEST_PRIORITY or publisher in ("", b""):
        raise ClusterError(CsError.INVALID_PARAM)
    name = event_object.attributes.publisher if publisher is None else encoded(publisher)
    event_object.attributes = Attributes(tuple(patterns), priority, retention, name)


@standard_function(
    "saEvtEventAttributesGet", "patterns priority retention publisher published number"
)
def get_attributes(handle: int) -> tuple[Any, ...]:
    """Return an event's patterns, priority, retention, publisher name, publish time and ID."""
    event_object = find(handle, Event)
    if (event := event_object.received) is None:
        return (*event_object.attributes, clm.UNKNOWN_TIME, 0)
    return (
        event.patterns, event.priority, event.retention, event.claim, event.published, event.ident,
    )  # fmt: skip


def _find_received(handle: int) -> evt.Event:
    received = find(handle, Event).received
    if received is None:
        raise ClusterError(CsError.BAD_HANDLE)
    return received


@standard_function("saEvtEventDataGet", "data")
def get_data(handle: int) -> bytes:
    """Return the data of a received event."""
    return _find_received(handle).data


@standard_function("saEvtEventSenderGet", "sender")
def get_sender(handle: int) -> Any:
    """Return the publisher's kernel-verified credentials. This is an extension to the standard."""
    return _find_received(handle).sender


@standard_function("saEvtEventPublish", "number")
def publish_event(handle: int, data: bytes = b"") -> Any:
    """Publish an allocated event and return its ID."""
    event_object = find(handle, Event)
    channel = event_object.channel
    patterns, priority, retention, publisher = event_object.attributes
    request = evt.Publish(channel.number, patterns, data, priority, retention, publisher)
    return channel.service.ask(request).event


@standard_function("saEvtEventSubscribe")
def subscribe(handle: int, filters: Sequence[tuple[int, bytes]], subscription: int) -> None:
    """Subscribe to events from every publisher that the channel's policy admits."""
    channel = find_object(handle, "Evt")
    channel.service.require_callback(_DELIVER)
    if any(filter_type not in list(evt.FilterKind) for filter_type, _ in filters):
        raise ClusterError(CsError.INVALID_PARAM)
    if subscription in channel.subscriptions:
        raise ClusterError(CsError.EXIST)
    converted = tuple(
        evt.Filter(evt.FilterKind(filter_type), data) for filter_type, data in filters
    )
    channel.subscriptions.add(subscription)  # retained events may arrive before the response
    try:
        channel.service.ask(evt.Subscribe(channel.number, subscription, converted, EVERYBODY))
    except BaseException:
        channel.subscriptions.discard(subscription)
        raise


@standard_function("saEvtEventUnsubscribe")
def unsubscribe(handle: int, subscription: int) -> None:
    """End a subscription and discard its events that have not been dispatched."""
    channel = find_object(handle, "Evt")
    channel.service.ask(evt.Unsubscribe(channel.number, subscription))
    channel.subscriptions.discard(subscription)


# -- Limits and memory -----------------------------------------------------------------------------

LIMITS: Final[dict[str, dict[str, tuple[int, int | Quota]]]] = {
    "Evt": {
        "MAX_NUM_CHANNELS": (1, Quota.OBJECTS),
        "MAX_EVT_SIZE": (2, AIS_EVENT_BYTES_MAX),
        "MAX_PATTERN_SIZE": (3, AIS_PATTERN_BYTES_MAX),
        "MAX_NUM_PATTERNS": (4, AIS_PATTERNS_MAX),
        "MAX_RETENTION_DURATION": (5, AIS_RETENTION_NS_MAX),
    },
    "Msg": {
        "MAX_PRIORITY_AREA_SIZE": (1, AIS_AREA_BYTES_MAX),
        "MAX_QUEUE_SIZE": (2, PRIORITIES * AIS_AREA_BYTES_MAX),
        "MAX_NUM_QUEUES": (3, Quota.OBJECTS),
        "MAX_NUM_QUEUE_GROUPS": (4, Quota.OBJECTS),
        "MAX_NUM_QUEUES_PER_GROUP": (5, AIS_QUEUES_PER_GROUP_MAX),
        "MAX_MESSAGE_SIZE": (6, AIS_MESSAGE_BYTES_MAX),
        "MAX_REPLY_SIZE": (7, AIS_MESSAGE_BYTES_MAX),
    },
    "Lck": {"MAX_NUM_LOCKS": (1, Quota.LOCKS)},
}
"""Each limit's ID and its value or quota, by service and name."""


def _add_limits(name: str) -> None:
    values = dict(LIMITS[name].values())

    @standard_function(f"sa{name}LimitGet", "value")
    def get_limit(handle: int, limit: int) -> int:
        """Return a limit. For quotas, this is the total across all users."""
        service = find_service(handle, name)
        if limit not in values:
            raise ClusterError(
                CsError.INVALID_PARAM,
                f"limit ID must be between {min(values)} and {max(values)}, got {limit}",
            )
        value = values[limit]
        if isinstance(value, Quota):
            return int(service.ask(GetLimits()).limits[value].total)
        return value


for _name in LIMITS:
    _add_limits(_name)


@standard_function("saMsgMetadataSizeGet", "size")
def get_metadata_size(handle: int) -> int:
    """Return the queue capacity that each message uses in addition to its data."""
    find_service(handle, "Msg")
    return _MESSAGE_METADATA_BYTES


@standard_function("saMsgQueueCapacityThresholdsGet", "full free")
def get_thresholds(handle: int) -> tuple[tuple[int, ...], tuple[int, ...]]:
    """Return the queue's capacity thresholds for each priority."""
    queue = find_object(handle, "Msg")
    request = GetQueueStatus(queue.name, incarnation=queue.incarnation)
    areas = queue.service.ask(request).areas
    return tuple(each.full for each in areas), tuple(each.free for each in areas)


def _add_free(name: str, check: Callable[[int], Any]) -> None:
    @standard_function(name)
    def free(handle: int, _data: Any = None) -> None:
        """Only validate the handle; Python frees the memory."""
        check(handle)


def _find_service_or_object(handle: int) -> Service:
    try:
        return find_service(handle, "Ckpt")
    except ClusterError:
        return find_object(handle, "Ckpt").service


_add_free("saCkptSectionIdFree", _find_service_or_object)
_add_free("saCkptIOVectorElementDataFree", _find_service_or_object)
_add_free("saEvtEventPatternFree", partial(find, kind=Event))
_add_free("saMsgMessageDataFree", partial(find_service, name="Msg"))
_add_free("saMsgQueueGroupNotificationFree", partial(find_service, name="Msg"))


# -- Functions that map to a single request --------------------------------------------------------


def _as_output(result: Any) -> tuple[Any, ...]:
    return (result,)


def _object_function(request: Callable[..., Any], **kwargs: Any) -> Function:
    """Describe a function on an open object, given a `request` that takes the object's ID."""

    @wraps(request, updated=())
    def build(target: ObjectHandle, *arguments: Any) -> Any:
        return request(target.number, *arguments)

    return Function(build, takes_object=True, **kwargs)


def _unlink(kind: Kind) -> Function:
    return Function(lambda name: Unlink(kind, encoded(name)))


def _valid_name(name: Name) -> bytes:
    check_name(encoded(name))
    return encoded(name)


def _open_channel(name: Name, flags: int, timeout: int) -> evt.OpenChannel:
    check_open_channel(flags)
    return evt.OpenChannel(_valid_name(name), flags, timeout=timeout)


def _open_checkpoint(
    name: Name, attributes: tuple[int, ...] | None, flags: int, timeout: int
) -> ckpt.OpenCheckpoint:
    converted = None if attributes is None else CheckpointAttributes(*attributes)
    check_open_checkpoint(flags, converted)
    return ckpt.OpenCheckpoint(_valid_name(name), flags, converted, timeout=timeout)


def _create_section(
    checkpoint: int, attributes: tuple[Name, int], data: bytes
) -> ckpt.CreateSection:
    section, expires = attributes
    return ckpt.CreateSection(checkpoint, encoded(section), expires, data)


def _open_queue(
    name: Name, attributes: tuple[int, tuple[int, ...], int] | None, flags: int, timeout: int
) -> msg.OpenQueue:
    converted = None
    if attributes is not None:
        creation, sizes, retention = attributes
        if creation & ~1:
            raise ClusterError(
                CsError.BAD_FLAGS,
                f"invalid creation flags {creation:#x}: expected 0 or SA_MSG_QUEUE_PERSISTENT",
            )
        converted = QueueAttributes(tuple(sizes), bool(creation), retention)
    check_open_queue(flags, converted)
    return msg.OpenQueue(_valid_name(name), flags, converted, timeout=timeout)


def _open_resource(name: Name, flags: int, timeout: int) -> lck.OpenResource:
    if flags & ~1:
        raise ClusterError(
            CsError.BAD_FLAGS, f"invalid flags {flags:#x}: expected 0 or SA_LCK_RESOURCE_CREATE"
        )
    return lck.OpenResource(_valid_name(name), bool(flags), timeout=timeout)


def _receive_callback(request: msg.OpenQueue) -> str:
    wants_callback = request.flags & msg.QueueFlag.RECEIVE_CALLBACK
    return "saMsgMessageReceivedCallback" if wants_callback else ""


def _received_outputs(received: msg.Received) -> tuple[Any, ...]:
    was_call = received.expects_reply or received.is_abandoned
    return received, received.sent, received.ident if was_call else 0


FUNCTIONS: Final[dict[str, Function]] = {
    # -- CLM
    "saClmClusterTrackStop": Function(clm.StopTracking),
    "saClmClusterNodeGet": Function(
        clm.GetNode,
        _as_output,
        callback="saClmClusterNodeGetCallback",
        output_names="node",
        timeout=1,
    ),
    # -- CKPT
    "saCkptCheckpointOpen": Function(
        _open_checkpoint,
        callback="saCkptCheckpointOpenCallback",
        output_names="checkpoint",
        timeout=3,
    ),
    "saCkptCheckpointUnlink": _unlink(Kind.CHECKPOINT),
    "saCkptCheckpointRetentionDurationSet": _object_function(ckpt.SetRetention),
    "saCkptActiveReplicaSet": _object_function(ckpt.SetActiveReplica),
    "saCkptCheckpointStatusGet": _object_function(
        ckpt.GetCheckpointStatus, outputs_of=_as_output, output_names="status"
    ),
    "saCkptSectionCreate": _object_function(
        _create_section, outputs_of=tuple, output_names="section"
    ),
    "saCkptSectionDelete": _object_function(ckpt.DeleteSection),
    "saCkptSectionExpirationTimeSet": _object_function(ckpt.SetExpiration),
    "saCkptCheckpointWrite": _object_function(
        lambda number, parts: ckpt.Write(
            number, tuple(Part(encoded(name), offset, data) for name, data, offset in parts)
        ),
        output_names="index",
        has_error_index=True,
    ),
    "saCkptSectionOverwrite": _object_function(ckpt.Overwrite),
    "saCkptCheckpointRead": Function(
        read_request, tuple, takes_object=True, output_names="data index", has_error_index=True
    ),
    "saCkptCheckpointSynchronize": _object_function(ckpt.Synchronize, timeout=0),
    "saCkptCheckpointTrack": _object_function(lambda number: ckpt.TrackSections(number, True)),
    "saCkptCheckpointTrackStop": _object_function(lambda number: ckpt.TrackSections(number, False)),
    # -- EVT
    "saEvtChannelOpen": Function(
        _open_channel,
        callback="saEvtChannelOpenCallback",
        output_names="channel",
        timeout=2,
    ),
    "saEvtChannelUnlink": _unlink(Kind.CHANNEL),
    "saEvtEventRetentionTimeClear": _object_function(evt.ClearRetention),
    # -- MSG
    "saMsgQueueOpen": Function(
        _open_queue,
        callback="saMsgQueueOpenCallback",
        output_names="queue",
        timeout=3,
        require_callback=_receive_callback,
    ),
    "saMsgQueueStatusGet": Function(
        lambda name: msg.GetQueueStatus(encoded(name)), _as_output, output_names="status"
    ),
    "saMsgQueueRetentionTimeSet": _object_function(msg.SetQueueRetention),
    "saMsgQueueUnlink": _unlink(Kind.QUEUE),
    "saMsgQueueCapacityThresholdsSet": _object_function(msg.SetThresholds),
    "saMsgQueueGroupCreate": Function(lambda name, policy: msg.CreateGroup(encoded(name), policy)),
    "saMsgQueueGroupInsert": Function(
        lambda group, queue: msg.InsertQueue(encoded(group), encoded(queue))
    ),
    "saMsgQueueGroupRemove": Function(
        lambda group, queue: msg.RemoveQueue(encoded(group), encoded(queue))
    ),
    "saMsgQueueGroupDelete": _unlink(Kind.GROUP),
    "saMsgMessageGet": _object_function(
        msg.Get,
        outputs_of=_received_outputs,
        output_names="message sent sender",
        timeout=1,
    ),
    "saMsgMessageCancel": _object_function(msg.CancelGets),
    # -- LCK
    "saLckResourceOpen": Function(
        _open_resource,
        callback="saLckResourceOpenCallback",
        output_names="resource",
        timeout=2,
    ),
    "saLckLockPurge": _object_function(lck.Purge),
}
