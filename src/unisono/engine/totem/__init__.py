"""The Totem single ring protocol as a sans-I/O state machine.

`Totem` consumes datagrams and produces totally ordered messages and membership changes. It
implements SRP and totempg as Corosync 3 does (exec/totemsrp.c, totempg.c), and adds real safe
delivery between Unisono members. See Amir et al., "The Totem Single-Ring Ordering and Membership
Protocol", ACM TOCS 1995.

The caller must execute drained effects in order, feed their results back, and drain until no
effects remain before it passes in the next datagram. This package uses no sockets, clocks,
randomness or logging.
"""

from unisono.engine.totem.context import Input, State
from unisono.engine.totem.machine import Reconfigure, Start, Totem
from unisono.engine.totem.ring import TABLE

__all__ = ["TABLE", "Input", "Reconfigure", "Start", "State", "Totem"]
