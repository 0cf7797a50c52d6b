"""The functions that all services have in common, and the callbacks for notifications."""

from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import Any

from unisono._base.errors import ClusterError, CsError
from unisono.ais.sa.events import on_event
from unisono.ais.sa.functions import CALLS, service_of, standard_function
from unisono.ais.sa.messages import Tracker
from unisono.ais.sa.service import ObjectHandle, Service, find_object, find_service
from unisono.ais.sa.versions import LATEST, VERSION, is_supported
from unisono.ais.wire import ckpt, clm, evt, lck, msg
from unisono.ais.wire.objects import Closed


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
        service = Service(name, callbacks or {}, instance)
    except ClusterError as error:
        return error.code, None, LATEST[name]
    service.on_notification = partial(_on_notification, service)
    return CsError.OK, service.handle, LATEST[name]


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
