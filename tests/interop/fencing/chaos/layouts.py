"""The installations that the test can build."""

from enum import StrEnum
from typing import Final, NamedTuple


class Mode(StrEnum):
    CLUSTER = "cluster"
    """Cluster mode with libvirt, on hosts that have opted out of the hook."""
    HOOK = "hook"
    """Cluster mode with libvirt and default settings."""
    QMP = "qmp"
    """Cluster mode with the QMP backend."""
    INDEPENDENT = "independent"
    """Hosts with libvirt that share a multicast address, without cluster mode."""


class Layout(NamedTuple):
    name: str
    mode: Mode
    size: int
    has_device: bool = False
    """Whether there is a quorum device. A ring of two hosts uses `two_node` otherwise."""
    unknown: str = "fail"
    """The setting `fence_virtd.unknown`."""

    @property
    def hosts(self) -> frozenset[int]:
        return frozenset(range(1, self.size + 1))

    @property
    def is_cluster(self) -> bool:
        return self.mode is not Mode.INDEPENDENT


LAYOUTS: Final = {
    layout.name: layout
    for layout in (
        Layout("two", Mode.CLUSTER, 2),
        Layout("two-hook", Mode.HOOK, 2),
        Layout("device", Mode.CLUSTER, 2, has_device=True),
        Layout("device-hook", Mode.HOOK, 2, has_device=True),
        Layout("three", Mode.CLUSTER, 3),
        Layout("three-hook", Mode.HOOK, 3),
        Layout("three-qmp", Mode.QMP, 3),
        Layout("two-independent", Mode.INDEPENDENT, 2),
        Layout("three-independent", Mode.INDEPENDENT, 3, unknown="silent"),
    )
}
