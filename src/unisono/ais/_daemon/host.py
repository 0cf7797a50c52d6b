"""Host: what the service needs of its machine besides the ring. Tests have simulated ones."""

from collections.abc import Callable
from typing import Any, NamedTuple

from unisono.ais._daemon import ring_facts
from unisono.ais._daemon.admission import Admission
from unisono.ais._daemon.user_names import HOST_NAMES, Names
from unisono.ais._wire.clm import ClusterNode


class Host(NamedTuple):
    """By default the real one."""

    names: Names = HOST_NAMES
    admission: type[Admission] = Admission
    boot_time: Callable[[], int] = ring_facts.boot_time
    # Of the ring's daemon, by its instance; these block:
    read_nodes: Callable[[str | None], dict[int, ClusterNode]] = ring_facts.read_nodes
    has_quorum_provider: Callable[[str | None], bool] = ring_facts.has_quorum_provider
    find_danger: Callable[[str | None, dict[str, Any] | None], str] = ring_facts.find_danger
