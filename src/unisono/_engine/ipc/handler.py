"""What a server of local clients needs from its owner, and the log events that it makes.

Corosync:    libqb struct qb_ipcs_service_handlers.
Invariants:  a client that was announced (`ClientConnected`) is taken back (`ClientGone`) once.
"""

from typing import Protocol

from unisono._base.ipc_interface import (
    ClientBehind,
    ClientConnected,
    ClientGone,
    ClientRequest,
    Credentials,
    Service,
)
from unisono._base.ring_interface import Log


class Handler(Protocol):
    """The owner of the servers: decides who may connect, takes what clients say."""

    def admit(self, service: Service, credentials: Credentials) -> int:
        """0, or the positive errno with which the client is refused (EAGAIN, EACCES, ENOSYS)."""
        ...

    def submit(self, request: ClientConnected | ClientRequest | ClientGone | ClientBehind) -> None:
        """Take one request; may call back into the server for any client, this one too."""
        ...

    def submitted(self) -> None:
        """All requests of one reading were submitted."""
        ...


def ignore_log(_on_log: Log) -> None:
    """A sink for log events nobody wants."""
