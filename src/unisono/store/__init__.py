"""The replicated store, which gives Python programs dicts, queues and locks.

Clients hold no data. They send commands to a member (`unisono member` or `unisono.embedded`), which
commits them to a replicated log, and every member executes them in the log's order. Applications
import the API from `unisono` and `unisono.blocking`.

Read these first:

* `client/aio/cluster.py`: the API that an application sees.
* `server/member.py`: how a member commits writes and answers reads.
* `state/catalog.py`: the state machine that executes the log.
"""
