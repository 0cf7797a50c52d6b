"""The replicated log: its protocol, its storage and the driver that connects them.

A service implements `StateMachine`, passes it to `create_driver`, and commits operations while
`ReplicaDriver.run` is open. AIS and fencing use only the names that are exported here, and leave
`ReplicaDriver.core` alone, so that the protocol can change without them.
"""

from typing import TYPE_CHECKING

from unisono._base.lazy import lazy_exports

if TYPE_CHECKING:
    from unisono.replication.driver import ReplicaDriver
    from unisono.replication.events import Synced, Waiting
    from unisono.replication.protocol.configuration import ProcessId
    from unisono.replication.protocol.executor import SnapshotReceiver, StateMachine
    from unisono.replication.protocol.log import LogEntry, Position, ViewRecord
    from unisono.replication.replica import BufferedReceiver, create_driver
    from unisono.replication.status import describe_cluster
    from unisono.replication.store import open_store
else:  # remote clients import parts of this package, and must not load the storage
    __getattr__, __dir__ = lazy_exports(
        globals(),
        {
            "unisono.replication.driver": ("ReplicaDriver",),
            "unisono.replication.events": ("Synced", "Waiting"),
            "unisono.replication.protocol.configuration": ("ProcessId",),
            "unisono.replication.protocol.executor": ("SnapshotReceiver", "StateMachine"),
            "unisono.replication.protocol.log": ("LogEntry", "Position", "ViewRecord"),
            "unisono.replication.replica": ("BufferedReceiver", "create_driver"),
            "unisono.replication.status": ("describe_cluster",),
            "unisono.replication.store": ("open_store",),
        },
    )

__all__ = [
    "BufferedReceiver",
    "LogEntry",
    "Position",
    "ProcessId",
    "ReplicaDriver",
    "SnapshotReceiver",
    "StateMachine",
    "Synced",
    "ViewRecord",
    "Waiting",
    "create_driver",
    "describe_cluster",
    "open_store",
]
