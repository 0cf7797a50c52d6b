"""The interface between the IPC servers and their owner.

It corresponds to libqb's struct qb_ipcs_service_handlers. Each `ClientConnected` is matched by one
`ClientDisconnected`.
"""

from collections.abc import Iterable
from typing import Protocol

from unisono._base.control import Credentials
from unisono._base.ids import ClientId
from unisono._base.log_events import Log
from unisono.engine.ipc_interface import (
    ClientBehind,
    ClientConnected,
    ClientDisconnected,
    ClientRequest,
    DirectRequest,
    Service,
)


class Handler(Protocol):
    """The owner of the servers, which admits clients and processes their requests."""

    def admit(self, service: Service, credentials: Credentials) -> int:
        """Return 0 to admit the client, or an errno (EAGAIN, EACCES, ENOSYS) to reject it."""
        ...

    def submit(
        self,
        request: ClientConnected
        | ClientRequest
        | DirectRequest
        | ClientDisconnected
        | ClientBehind,
    ) -> None:
        """Process one request. This may call back into the server for any client."""
        ...

    def submit_run(self, client: ClientId, messages: Iterable[memoryview]) -> int:
        """Process any number of the leading requests at once, and return that number.

        Their headers have not been validated. The server passes the other requests to `submit`.
        """
        ...

    def end_batch(self) -> None:
        """Signal that all requests from one read have been submitted."""
        ...


def ignore_log(_on_log: Log) -> None:
    """Discard a log event."""
