"""The asyncio API: `connect`, nodes and groups for programs with an event loop.

Interface:   with the local daemon, through the client core.
Corosync:    corosync lib/cpg.c for programs that dispatch themselves.
Invariants:  waiting is the only thing an `await` adds: state changes happen in the core.
Must not:    starts a task or a thread that outlives the call (a libqb connect borrows one).
See:         `session`, `group` and `node` are the source of `unisono.blocking`.
"""

from unisono._client.aio.group import Group
from unisono._client.aio.node import Node, connect

__all__ = ["Group", "Node", "connect"]
