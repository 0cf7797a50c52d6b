"""Replicated: objects that have equal copies in several processes; the public names.

    carts = await node.replicated("carts", Dict)
    await carts.set("42", b"...")

Interface:   ready types; `Replicated` and `command` for types of your own.
See also:    `unisono.aio.objects` opens them; `unisono.replication` keeps their copies equal.
"""

from typing import TYPE_CHECKING

from unisono.base.lazy import lazy_exports

if TYPE_CHECKING:
    from unisono.aio.locks import Barrier, Leader, Leadership, Lock
    from unisono.base.errors import Diverged, LockLost
    from unisono.replication.collection_types import Counter, Dict, Queue, Set
    from unisono.replication.replicated_object import Change, Replicated, command
else:
    __getattr__, __dir__ = lazy_exports(
        globals(),
        {
            "unisono.aio.locks": ("Barrier", "Leader", "Leadership", "Lock"),
            "unisono.base.errors": ("Diverged", "LockLost"),
            "unisono.replication.collection_types": ("Counter", "Dict", "Queue", "Set"),
            "unisono.replication.replicated_object": ("Change", "Replicated", "command"),
        },
    )

__all__ = [
    "Barrier",
    "Change",
    "Counter",
    "Dict",
    "Diverged",
    "Leader",
    "Leadership",
    "Lock",
    "LockLost",
    "Queue",
    "Replicated",
    "Set",
    "command",
]
