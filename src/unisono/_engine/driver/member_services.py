"""Member services: the services, with what only their process knows added to their status."""

import os
from collections.abc import Callable
from typing import TYPE_CHECKING

from unisono._base.config.settings import Settings
from unisono._engine.services import ServiceManager

if TYPE_CHECKING:
    from unisono._base.status import DaemonStatus, Status


class MemberServices(ServiceManager):
    """The services of one member."""

    __slots__ = ("_facts",)

    def __init__(
        self, settings: Settings, facts: "Callable[[], DaemonStatus]", highest_expected: int = 0
    ) -> None:
        """`facts` are plain values; `highest_expected` as for ServiceManager."""
        super().__init__(settings, owner=os.geteuid(), highest_expected=highest_expected)
        self._facts = facts

    def status(self) -> "Status":
        """What `unisono status` shows; plain values only."""
        return {**super().status(), "daemon": self._facts()}
