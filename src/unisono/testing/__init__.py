"""Testing: a simulated cluster for the tests of programs that use Unisono.

Interface:   the asyncio API to programs (`unisono.connect` and all behind it, unchanged), verbs
             that break things to tests.
See also:    trio.testing's clock that jumps; the fault injection of Jepsen, without its machines.
Invariants:  real client, real ring and services, virtual network and time: same seed, same course;
             the simulator's checkers judge every run.
Must not:    a socket, a thread, a moment's real waiting.
"""

from typing import TYPE_CHECKING

from unisono._base.lazy import lazy_exports

if TYPE_CHECKING:
    from unisono.testing.cluster import Cluster, PropertyBroken
    from unisono.testing.loop import Deadlock
    from unisono.testing.process import Process
else:
    __getattr__, __dir__ = lazy_exports(
        globals(),
        {
            "unisono.testing.cluster": ("Cluster", "PropertyBroken"),
            "unisono.testing.loop": ("Deadlock",),
            "unisono.testing.process": ("Process",),
        },
    )

__all__ = ["Cluster", "Deadlock", "Process", "PropertyBroken"]
