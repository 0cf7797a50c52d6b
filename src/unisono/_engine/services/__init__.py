"""Services: what ordered messages mean, and what local clients may ask for.

Interface:   base.ring_interface downwards, base.ipc_interface upwards. A service is one folder
             with a class derived from `service.Service`, and one line in `manager.SERVICES`.
Corosync:    corosync exec/{sync,cpg,votequorum,vsf_quorum,cmap,cfg}.c.
Invariants:  equal messages in equal order give equal state at every node (`ServiceManager`).
Must not:    I/O, a clock, randomness, logging; totem (base.ring_interface is between).
"""

from unisono._engine.services.access import Role, is_allowed
from unisono._engine.services.manager import ServiceManager

__all__ = ["Role", "ServiceManager", "is_allowed"]
