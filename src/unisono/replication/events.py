"""The events that a replica reports to a `watch` callback, besides those of its group."""

from collections.abc import Callable
from typing import NamedTuple, TypeAlias

from unisono.engine.values import Gap, Ring, View


class Synced(NamedTuple):
    """A `watch` event: the local replica has joined a view and accepts operations.

    Example:
        >>> def watch(event):
        ...     if isinstance(event, replication.Synced):
        ...         print("ready after a transfer of", event.received_bytes, "bytes")
        >>> watch(replication.Synced(copied_to=(), received_bytes=512))
        ready after a transfer of 512 bytes
    """

    copied_to: tuple[tuple[int, int], ...]
    """The node and process IDs of the replicas that needed a state transfer to join."""
    received_bytes: int
    """The size of the state transfers that the local replica needed."""


class Waiting(NamedTuple):
    """A `watch` event: no view can start with the replicas present, or the local disk is failing.

    Example:
        >>> def watch(event):
        ...     if isinstance(event, replication.Waiting):
        ...         print(f"waiting for {event.nodes} more nodes")
        >>> watch(replication.Waiting(nodes=2, reason="a new cluster needs all 3 members"))
        waiting for 2 more nodes
    """

    nodes: int
    """The number of additional members that are needed, or 0 if more members would not help."""
    reason: str
    """An explanation for the operator."""


Watch: TypeAlias = Callable[[View | Ring | Gap | Synced | Waiting], object]
