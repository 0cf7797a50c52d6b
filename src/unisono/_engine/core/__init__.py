"""Core: one node without I/O: ring, services and back-pressure behind the five verbs of a machine.

Interface:   `NodeCore`: `receive`, `submit`, `expire`, `deadline`, `drain`; `carry_out` for the
             drivers of a machine that is no part of it.
Invariants:  it is the only thing that a driver drives, in the daemon, the simulator and the tests.
Corosync:    exec/main.c, without its sockets.
"""

from unisono._engine.core.effects import carry_out
from unisono._engine.core.node_core import NodeCore

__all__ = ["NodeCore", "carry_out"]
