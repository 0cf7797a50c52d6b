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

import lazy_loader

__getattr__, __dir__, __all__ = lazy_loader.attach_stub(__name__, __file__)
