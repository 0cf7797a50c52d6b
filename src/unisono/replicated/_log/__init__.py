"""The replicated log: its protocol, its storage and the driver that connects them.

A service implements `StateMachine`, passes it to `create_driver`, and commits operations while
`ReplicaDriver.run` is open. AIS and fencing use only the names that are exported here, and leave
`ReplicaDriver.core` alone, so that the protocol can change without them.
"""

from typing import TYPE_CHECKING

from unisono._base.lazy import lazy_exports

if TYPE_CHECKING:
    from unisono.replicated._log.driver import ReplicaDriver
    from unisono.replicated._log.events import Synced, Waiting
    from unisono.replicated._log.protocol.configuration import ProcessId
    from unisono.replicated._log.protocol.executor import SnapshotReceiver, StateMachine
    from unisono.replicated._log.protocol.log import LogEntry, Position, ViewRecord
    from unisono.replicated._log.replica import BufferedReceiver, create_driver
    from unisono.replicated._log.status import describe_cluster
    from unisono.replicated._log.store import open_store
else:  # remote clients import parts of this package, and must not load the storage
    __getattr__, __dir__ = lazy_exports(
        globals(),
        {
            "unisono.replicated._log.driver": ("ReplicaDriver",),
            "unisono.replicated._log.events": ("Synced", "Waiting"),
            "unisono.replicated._log.protocol.configuration": ("ProcessId",),
            "unisono.replicated._log.protocol.executor": ("SnapshotReceiver", "StateMachine"),
            "unisono.replicated._log.protocol.log": ("LogEntry", "Position", "ViewRecord"),
            "unisono.replicated._log.replica": ("BufferedReceiver", "create_driver"),
            "unisono.replicated._log.status": ("describe_cluster",),
            "unisono.replicated._log.store": ("open_store",),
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
