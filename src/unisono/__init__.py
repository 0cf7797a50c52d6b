"""Unisono, a high-availability cluster engine with totally ordered group messaging.

All members of a process group receive the same messages in the same order::

    async with unisono.connect() as node, node.group("orders") as group:
        await group.send(b"hello")
        async for event in group:
            ...

`unisono.embedded` provides the same API without a daemon, and `unisono.blocking` provides it
without asyncio. The exported names are imported on first use.
"""

from unisono._base.lazy import lazy_exports

TYPE_CHECKING = False  # importing typing would slow down the fence agent
if TYPE_CHECKING:
    from unisono import ais, blocking, replicated, sam
    from unisono._base.errors import (
        ClusterError,
        ClusterTimeout,
        CommitUnknown,
        Compacted,
        ConfigError,
        ConnectionLost,
        CsError,
        Diverged,
        LeaseExpired,
        LockLost,
        QuotaExceeded,
        StorageError,
        UnisonoError,
        UsageError,
        WireError,
    )
    from unisono._base.values import Batch, Gap, Member, Message, Reason, Ring, View
    from unisono._base.version import __version__
    from unisono._client.aio.group import Group
    from unisono._client.aio.node import Node, connect
    from unisono._engine.embedded.node import embedded
    from unisono.replicated._client.remote.client import Client, client
    from unisono.replicated._client.shared.client import shared
    from unisono.replicated._log.events import Synced, Waiting
    from unisono.replicated._log.replica import Replica, replicate
else:
    __getattr__, __dir__ = lazy_exports(
        globals(),
        {
            "unisono._base.version": ("__version__",),
            "unisono._client.aio.group": ("Group",),
            "unisono._client.aio.node": ("Node", "connect"),
            "unisono.replicated._log.replica": ("Replica", "replicate"),
            "unisono.ais": (),
            "unisono._base.errors": (
                "Compacted",
                "ConfigError",
                "Diverged",
                "LeaseExpired",
                "LockLost",
                "QuotaExceeded",
                "StorageError",
                "ClusterError",
                "ClusterTimeout",
                "CommitUnknown",
                "ConnectionLost",
                "CsError",
                "UnisonoError",
                "UsageError",
                "WireError",
            ),
            "unisono.blocking": (),
            "unisono._base.values": (
                "Batch",
                "Gap",
                "Member",
                "Message",
                "Reason",
                "Ring",
                "View",
            ),
            "unisono.replicated._client.remote.client": ("Client", "client"),
            "unisono.replicated._client.shared.client": ("shared",),
            "unisono._engine.embedded.node": ("embedded",),
            "unisono.replicated": (),
            "unisono.replicated._log.events": ("Synced", "Waiting"),
            "unisono.sam": (),
        },
    )

__all__ = [
    "Batch",
    "Client",
    "ClusterError",
    "ClusterTimeout",
    "CommitUnknown",
    "Compacted",
    "ConfigError",
    "ConnectionLost",
    "CsError",
    "Diverged",
    "Gap",
    "Group",
    "LeaseExpired",
    "LockLost",
    "Member",
    "Message",
    "Node",
    "QuotaExceeded",
    "Reason",
    "Replica",
    "Ring",
    "StorageError",
    "Synced",
    "UnisonoError",
    "UsageError",
    "View",
    "Waiting",
    "WireError",
    "__version__",
    "ais",
    "blocking",
    "client",
    "connect",
    "embedded",
    "replicate",
    "replicated",
    "sam",
    "shared",
]
