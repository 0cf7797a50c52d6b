"""The driver's transport-independent view of local clients.

The counterpart in Corosync is exec/ipc_glue.c.
"""

from typing import Protocol

from unisono.engine.ipc.clients import Clients


class LocalClients(Protocol):
    """The clients of one member, whether in other processes or in its own."""

    @property
    def clients(self) -> Clients:
        """The table of connected clients."""
        ...

    def pause(self) -> None:
        """Stop reading requests until `resume` is called."""
        ...

    def answer(self) -> None:
        """Resume reading requests only for services that do not depend on the ring's state."""
        ...

    def resume(self) -> None:
        """Resume reading all requests."""
        ...
