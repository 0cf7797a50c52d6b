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

import lazy_loader

__getattr__, __dir__, __all__ = lazy_loader.attach_stub(__name__, __file__)
