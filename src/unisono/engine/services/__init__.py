"""The cluster services that run on top of the ring: CPG, quorum, votequorum, CMAP, CFG and stream.

Services interpret totally ordered messages and answer requests from local clients. They are
deterministic: the same messages in the same order produce the same state on every node. They
perform no I/O or logging, read no clock and use no randomness. They reach Totem only through
`ring_interface`, and clients only through `ipc_interface`.

To add a service, create a module with a subclass of `service.Service` and list it in
`manager.SERVICES`. Corosync's counterparts are exec/{sync,cpg,votequorum,vsf_quorum,cmap,cfg}.c.
"""

from unisono.engine.services.manager import ServiceManager
from unisono.engine.services.service import Role, is_allowed

__all__ = ["Role", "ServiceManager", "is_allowed"]
