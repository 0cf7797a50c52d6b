"""Rounds: over libqb, a message of a private group tells on which ring it was ordered.

Corosync:    none; to other programs it is a group with one member.
Invariants:  what was ordered between two messages of one ring was ordered on that ring.
See:         `Group.commit`. The stream to our own daemon needs none of this.
"""

from __future__ import annotations

from itertools import count
from typing import TYPE_CHECKING, Final

from unisono._base.ids import RingId
from unisono._base.values import Gap, Message, Ring
from unisono._client.aio.backend import Lock

if TYPE_CHECKING:
    from unisono._client.aio.group import Group
    from unisono._client.aio.node import Node

_NUMBERS: Final = count(1)
"""A process may be in a group once only."""


class Rounds:
    """A private group, joined when it is needed first."""

    __slots__ = ("_group", "_is_joined", "_ring", "_turn")

    def __init__(self, node: Node) -> None:
        self._group: Group = node.group(f"unisono/commit/{next(_NUMBERS)}", rings=True)
        self._is_joined = False
        self._ring: RingId | None = None
        self._turn = Lock()

    async def find_ring(self) -> RingId | None:
        """The ring on which a message that is sent now is ordered. Errors of `send` and `join`."""
        async with self._turn:
            if not self._is_joined:
                await self._group.join()
                self._is_joined = True
            await self._group.send(b"round", safe=True)
            while True:
                match await self._group.next():
                    case Ring(ring_id):
                        self._ring = ring_id
                    case Message():
                        return self._ring
                    case Gap(in_doubt) if in_doubt:
                        await self._group.send(b"round", safe=True)
                    case _:
                        pass

    def close(self) -> None:
        """End it."""
        self._group.close()
