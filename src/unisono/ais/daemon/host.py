"""The daemon's dependencies on its host, which the simulator replaces."""

from collections.abc import Callable
from typing import Any, NamedTuple

from unisono._base.levels import Levels
from unisono.ais.daemon import peer, ring_info
from unisono.ais.daemon.admission import Admission
from unisono.ais.daemon.user_names import HOST_NAMES, Names
from unisono.ais.wire.clm import ClusterNode
from unisono.ais.wire.versions import LEVELS


class Host(NamedTuple):
    """The host facilities that the service uses. The defaults are the real ones."""

    names: Names = HOST_NAMES
    admission: type[Admission] = Admission
    boot_time: Callable[[], int] = ring_info.boot_time
    is_running: Callable[[int, int], bool] = peer.is_running
    levels: Levels = LEVELS
    """The format levels that the installed release supports."""
    # Blocking queries to the ring daemon of the given instance:
    read_nodes: Callable[[str | None], dict[int, ClusterNode]] = ring_info.read_nodes
    is_unisonod: Callable[[str | None], bool] = ring_info.is_unisonod
    has_quorum_provider: Callable[[str | None], bool] = ring_info.has_quorum_provider
    find_insecurity: Callable[[str | None, dict[str, Any] | None], str] = ring_info.find_insecurity
