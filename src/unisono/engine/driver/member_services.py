"""The service manager, extended with the status of its host process."""

import os
from collections.abc import Callable
from typing import TYPE_CHECKING

from unisono.engine.config.settings import Settings
from unisono.engine.services import ServiceManager

if TYPE_CHECKING:
    from unisono.engine.status import DaemonStatus, Status


class MemberServices(ServiceManager):
    """A service manager whose status report includes a section about the host process."""

    __slots__ = ("_get_settings", "_get_status")

    def __init__(
        self,
        settings: Settings,
        get_settings: Callable[[], Settings],
        get_status: "Callable[[], DaemonStatus]",
        highest_expected: int = 0,
    ) -> None:
        """Create the services.

        `get_settings` returns the current settings with the real node list, and `get_status` the
        "daemon" section of the status report.
        """
        super().__init__(settings, owner=os.geteuid(), highest_expected=highest_expected)
        self._get_settings = get_settings
        self._get_status = get_status

    def status(self) -> "Status":
        """Return the JSON-serialisable report that `unisono status` displays."""
        settings, status = self._get_settings(), super().status()
        names = {str(node.node_id): node.label for node in settings.nodes}
        if settings.transport.secure and settings.transport.secure.accepts_unlisted:
            # The services of an embedded member count votes in a list of placeholders.
            status["nodes"] = sorted(node.node_id for node in settings.nodes)
        return {**status, "names": names, "daemon": self._get_status()}
