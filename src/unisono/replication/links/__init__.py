"""Reliable FIFO messages between two processes of a group, outside the ring's total order.

`link` has the protocol, and `congestion` its window and timeouts. They do no I/O, and
take the time in microseconds. `endpoint` connects them to the event loop.
"""

from unisono.replication.links.endpoint import Links
from unisono.replication.links.wire import MARKER

__all__ = ["MARKER", "Links"]
