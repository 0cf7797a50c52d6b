"""The standard function that tracks the cluster membership (CLM)."""

from typing import Any

from unisono._base.errors import CsError
from unisono.ais.sa.functions import standard_function
from unisono.ais.sa.service import find_service
from unisono.ais.wire import clm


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
