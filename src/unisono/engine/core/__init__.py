"""The sans-I/O core of a node: the ring, the services and back-pressure between them.

The daemon, the simulator and the tests all drive the same `NodeCore`. It corresponds to Corosync's
exec/main.c without the sockets.
"""

from unisono.engine.core.effects import run_effects
from unisono.engine.core.node_core import NodeCore

__all__ = ["NodeCore", "run_effects"]
