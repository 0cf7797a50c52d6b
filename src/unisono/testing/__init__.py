"""A simulated cluster for testing applications that use Unisono.

The application uses the normal asyncio API (`unisono.connect` and everything behind it) and talks
to the real client library, ring protocol and services. Only the network and time are simulated, so
a test can inject crashes, partitions and packet loss, and the same seed always reproduces the same
run. The simulator's checkers verify Unisono's guarantees during every run.

The simulation opens no network sockets, starts no threads and never sleeps in real time. Its clock
works like the autojump clock of `trio.testing`, and its faults resemble those of Jepsen.

Tests that need no faults, and those of blocking programs, use `Store` instead.
"""

import lazy_loader

__getattr__, __dir__, __all__ = lazy_loader.attach_stub(__name__, __file__)
