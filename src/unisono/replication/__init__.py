"""A replicated log, on which the store, AIS, fencing and your own state machine can run.

An operation commits once a majority of the replicas has stored it, and all replicas execute the
committed operations in the same order. The protocol is Viewstamped Replication, with the ring as
its failure detector. `replicate` is the public interface; most programs use the objects of
`unisono.Cluster` instead. `replicate` and the products attach their replicas to the local daemon
through `host.py`, which supplies the node list, the quorum and the keys.

Read these first:

* `replica.py`: what `replicate` asks of a state machine, and what it promises.
* `protocol/replica.py`: the protocol, without I/O.
* `driver.py`: how the protocol is connected to the ring, the links and the disk.
"""

from typing import TYPE_CHECKING

from unisono._base.lazy import lazy_exports

if TYPE_CHECKING:
    from unisono.replication.events import Synced as Synced
    from unisono.replication.events import Waiting as Waiting
    from unisono.replication.replica import Replica as Replica
    from unisono.replication.replica import replicate as replicate
    from unisono.replication.user_state import State as State
else:
    __getattr__, __dir__ = lazy_exports(
        globals(),
        {
            "unisono.replication.events": ("Synced", "Waiting"),
            "unisono.replication.replica": ("Replica", "replicate"),
            "unisono.replication.user_state": ("State",),
        },
    )
