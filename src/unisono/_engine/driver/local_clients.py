"""Local clients as the driver sees them: who is reached through which connection is not its matter.

Corosync:    corosync exec/ipc_glue.c.
"""

from typing import Protocol

from unisono._engine.ipc.clients import Clients


class LocalClients(Protocol):
    """The clients of one member, in other processes or in its own."""

    @property
    def clients(self) -> Clients:
        """All of them, by number."""
        ...

    def pause(self) -> None:
        """Read no requests until `resume`."""
        ...

    def answer(self) -> None:
        """Read requests again to those services that answer whatever the ring does."""
        ...

    def resume(self) -> None:
        """Read requests again."""
        ...
