"""The daemon's dependencies on its host, which the simulator replaces."""

from collections.abc import Callable
from typing import Any, NamedTuple

from unisono.ais._daemon import ring_info
from unisono.ais._daemon.admission import Admission
from unisono.ais._daemon.user_names import HOST_NAMES, Names
from unisono.ais._wire.clm import ClusterNode


class Host(NamedTuple):
    """The host facilities that the service uses. The defaults are the real ones."""

    names: Names = HOST_NAMES
    admission: type[Admission] = Admission
    boot_time: Callable[[], int] = ring_info.boot_time
    # Blocking queries to the ring daemon of the given instance:
    read_nodes: Callable[[str | None], dict[int, ClusterNode]] = ring_info.read_nodes
    has_quorum_provider: Callable[[str | None], bool] = ring_info.has_quorum_provider
    find_insecurity: Callable[[str | None, dict[str, Any] | None], str] = ring_info.find_insecurity
