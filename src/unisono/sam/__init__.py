"""Process supervision: run a program, monitor its health and restart it when it fails.

`Supervisor` starts the program, optionally only while the node is quorate. The supervised program
calls `attach` to get a `Worker`, through which it sends heartbeats. Neither the program nor its
descendants outlive the supervisor.

This is the counterpart of Corosync's lib/sam.c. libsam forks the calling program; this package
starts a new process instead, because forking is unsafe in a program with threads.

Read these first:

* `supervisor.py`: the API, and the recovery policies.
* `machine.py`: when a program counts as failed and what follows, without I/O.
* `guardian.py`: the process that keeps a program from outliving its supervisor.
"""

from typing import TYPE_CHECKING

from unisono._base.lazy import lazy_exports

if TYPE_CHECKING:
    from unisono.sam.machine import Outcome as Outcome
    from unisono.sam.machine import Reason as Reason
    from unisono.sam.supervisor import Supervisor as Supervisor
    from unisono.sam.worker import Worker as Worker
    from unisono.sam.worker import attach as attach
else:
    __getattr__, __dir__ = lazy_exports(
        globals(),
        {
            "unisono.sam.machine": ("Outcome", "Reason"),
            "unisono.sam.supervisor": ("Supervisor",),
            "unisono.sam.worker": ("Worker", "attach"),
        },
    )
