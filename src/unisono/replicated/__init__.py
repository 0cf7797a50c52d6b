"""Replicated: objects that have equal copies in several processes; the public names.

    carts = await node.replicated("carts", Dict)
    await carts.set("42", b"...")

Interface:   ready types; `Replicated` and `command` for types of your own.
See also:    `unisono.replicated._aio.objects` opens them; `unisono.replicated._core` keeps their copies equal.
"""

from typing import TYPE_CHECKING

from unisono._base.lazy import lazy_exports

if TYPE_CHECKING:
    from unisono._base.errors import Diverged, LockLost
    from unisono.replicated._aio.locks import Barrier, Leader, Leadership, Lock
    from unisono.replicated._core.collection_types import Counter, Dict, Queue, Set
    from unisono.replicated._core.replicated_object import Change, Replicated, command
else:
    __getattr__, __dir__ = lazy_exports(
        globals(),
        {
            "unisono.replicated._aio.locks": ("Barrier", "Leader", "Leadership", "Lock"),
            "unisono._base.errors": ("Diverged", "LockLost"),
            "unisono.replicated._core.collection_types": ("Counter", "Dict", "Queue", "Set"),
            "unisono.replicated._core.replicated_object": ("Change", "Replicated", "command"),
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
