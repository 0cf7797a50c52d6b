"""Random choices of whether the driver tries an early return.

They come from dedicated seeded generators, so they do not disturb any other randomness.
"""

from collections.abc import Callable
from random import Random


def choose_transport_fast_path(seed: int) -> Callable[[], bool]:
    """Return a function that randomly decides whether a datagram uses the transport's fast path.

    Both paths consume the same entropy on the node, so the choice does not affect the trace.
    """
    random = Random(f"{seed}/short way of datagrams")
    return lambda: random.random() < 0.5


def choose_core_fast_path(seed: int) -> Callable[[], bool]:
    """Return a function that randomly decides whether a client request uses the fast path.

    Such a request is sent by itself rather than batched with the requests that follow it.
    """
    random = Random(f"{seed}/relays")
    return lambda: random.random() < 0.5
