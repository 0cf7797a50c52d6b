"""The negotiation of the ring level from the members' hellos, and its part of the status.

The hellos are delivered in the same order everywhere, so all members choose the same level at the
same point. Nothing is stored: the level falls again as soon as an older release joins.
"""

from typing import TYPE_CHECKING

from unisono._base.ids import NodeId
from unisono._base.levels import common
from unisono.engine.agreement import Agreement
from unisono.engine.wire.announcement import COROSYNC_LEVEL
from unisono.engine.wire.service.extension import Hello

if TYPE_CHECKING:
    from unisono.engine.status import ReleaseStatus


def negotiate(hellos: Agreement[Hello]) -> int:
    """Return the highest level that all members support, which may be `COROSYNC_LEVEL`."""
    if not hellos.is_complete:
        return COROSYNC_LEVEL
    return common(hello.announcement.levels for hello in hellos.reports.values()) or COROSYNC_LEVEL


def list_releases(hellos: Agreement[Hello]) -> "list[ReleaseStatus]":
    """Return what each member runs, once the synchronisation has finished."""
    return [_release(node, hellos.reports.get(node)) for node in hellos.members]


def _release(node: NodeId, hello: Hello | None) -> "ReleaseStatus":
    if hello is None:
        return {"node": node, "software": "corosync", "release": "", "levels": [0, 0]}
    levels, release = hello.announcement
    return {"node": node, "software": "unisono", "release": release, "levels": list(levels)}
