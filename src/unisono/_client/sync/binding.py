"""The asyncio counterpart of a blocking wrapper, which a forked child creates again."""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, Generic, TypeVar

if TYPE_CHECKING:
    from unisono._client.sync.loop_thread import LoopThread
    from unisono.replicated._client.object_api import ObjectApi

T = TypeVar("T")


class Binding(Generic[T]):
    """An asyncio object and the loop that it belongs to."""

    __slots__ = ("_bound", "_create", "_open_node")

    def __init__(
        self,
        open_node: Callable[[], tuple[LoopThread, ObjectApi]],
        create: Callable[[LoopThread, ObjectApi], T],
    ) -> None:
        self._open_node = open_node
        self._create = create
        self._bound = self._bind()

    @property
    def is_inherited(self) -> bool:
        """Whether this is a forked child that has not used the object yet."""
        return self._bound[0].is_forked

    def get(self) -> tuple[LoopThread, T]:
        """Return this process's loop and object."""
        if self._bound[0].is_forked:
            self._bound = self._bind()
        return self._bound

    def _bind(self) -> tuple[LoopThread, T]:
        loop, node = self._open_node()
        return loop, self._create(loop, node)
