"""Supervision: a program runs, reports its health, and is restarted, on quorate nodes if wanted.

Interface:   `Supervisor` for who starts a program; `attach` and `Worker` for the program itself.
Corosync:    corosync lib/sam.c, which forks the calling program; this starts a new process.
Invariants:  a program that was started ends before its supervisor returns, or with it.
Must not:    fork a process that may have threads; a thread of its own in the supervisor.
"""

from typing import TYPE_CHECKING

from unisono._base.lazy import lazy_exports

if TYPE_CHECKING:
    from unisono.sam.machine import Outcome, Reason
    from unisono.sam.supervisor import Supervisor
    from unisono.sam.worker import Worker, attach
else:
    __getattr__, __dir__ = lazy_exports(
        globals(),
        {
            "unisono.sam.machine": ("Outcome", "Reason"),
            "unisono.sam.supervisor": ("Supervisor",),
            "unisono.sam.worker": ("Worker", "attach"),
        },
    )

__all__ = ["Outcome", "Reason", "Supervisor", "Worker", "attach"]
