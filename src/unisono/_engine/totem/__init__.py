"""Totem: the single ring protocol as one machine; datagrams in, order and membership out.

Interface:   Totem SRP and totempg as Corosync 3 does, with real SAFE delivery between Unisono
             members.
Corosync:    corosync exec/totemsrp.c, totempg.c; Amir et al., "The Totem Single-Ring Ordering and
             Membership Protocol", ACM TOCS 1995.
Invariants:  owners carry out each drained list in order, feed what comes of it back in, and drain
             again until the list is empty, before they give the machine its next datagram.
Must not:    sockets, clock, randomness, logging, services.
"""

from unisono._engine.totem.machine import Reconfigure, Start, Totem
from unisono._engine.totem.ring import TABLE
from unisono._engine.totem.states import Input, State

__all__ = ["TABLE", "Input", "Reconfigure", "Start", "State", "Totem"]
