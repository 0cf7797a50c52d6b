"""The interface between the IPC servers and their owner.

It corresponds to libqb's struct qb_ipcs_service_handlers. Each `ClientConnected` is matched by one
`ClientDisconnected`.
"""

from typing import Protocol

from unisono._base.ipc_interface import (
    ClientBehind,
    ClientConnected,
    ClientDisconnected,
    ClientRequest,
    Credentials,
    Service,
)
from unisono._base.ring_interface import Log


class Handler(Protocol):
    """The owner of the servers, which admits clients and processes their requests."""

    def admit(self, service: Service, credentials: Credentials) -> int:
        """Return 0 to admit the client, or an errno (EAGAIN, EACCES, ENOSYS) to reject it."""
        ...

    def submit(
        self, request: ClientConnected | ClientRequest | ClientDisconnected | ClientBehind
    ) -> None:
        """Process one request. This may call back into the server for any client."""
        ...

    def end_batch(self) -> None:
        """Signal that all requests from one read have been submitted."""
        ...


def ignore_log(_on_log: Log) -> None:
    """Discard a log event."""
