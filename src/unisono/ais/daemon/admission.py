"""Admission control for the daemon's Unix socket.

Nothing is read from a client before it has been admitted. One user cannot take all connections, and
some file descriptors are always reserved for the daemon itself.
"""

import os
import resource
import socket
from collections import Counter
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Final

from unisono._base.errors import CsError
from unisono._base.limits import AIS_GROUPS_MAX, CLIENT_DESCRIPTORS_MAX, DESCRIPTORS_RESERVED
from unisono._os.linux.acceptor import Acceptor
from unisono._os.linux.endpoint import pass_credentials
from unisono._os.linux.listen_socket import Listener
from unisono.ais.daemon.peer import NOBODY, Peer, describe_peer
from unisono.ais.limits import AIS_ROOT_QUOTA_FACTOR
from unisono.ais.services.policy import admits
from unisono.ais.wire.identity import CredentialFlag, Entry, Principal
from unisono.ais.wire.stream import FrameKind, Goodbye, encode_frame

MODE: Final = 0o666
"""The socket's file mode. Any user may connect; admission depends on the peer's credentials."""
BACKLOG: Final = 128


class Admission:
    """The listener that accepts clients and applies `ais.admit` and the connection limits."""

    def __init__(
        self,
        path: Path,
        node: int,
        on_admitted: Callable[[socket.socket, Principal], None],
        on_rejected: Callable[[Principal, str], None],
    ) -> None:
        """Bind the socket.

        `on_admitted` receives each admitted connection, and `on_rejected` the principal and reason
        of each rejected one.

        Raises:
            ListenError: If the socket cannot be bound.
        """
        self.admitted: tuple[Entry, ...] = ()
        self.connections_max = 0
        """The maximum number of connections per user."""
        self._node = node
        self._on_admitted = on_admitted
        self._on_rejected = on_rejected
        self._connections_by_uid: Counter[int] = Counter()
        """The number of open connections, by user ID."""
        soft, _ = resource.getrlimit(resource.RLIMIT_NOFILE)
        self._capacity = min(soft - min(DESCRIPTORS_RESERVED, soft // 2), CLIENT_DESCRIPTORS_MAX)
        self._acceptor: Acceptor | None = None
        self._listener = self._listen(path)

    def _listen(self, path: Path) -> Listener:
        listener = Listener(f"unix:{path}")
        path.chmod(MODE)
        listener.socket.listen(BACKLOG)
        pass_credentials(listener.socket, True)  # inherited by accepted sockets
        return listener

    def open(self) -> None:
        """Start accepting clients."""
        if self._acceptor is None:
            self._acceptor = Acceptor(self._listener.socket, self._on_accept)
        self._acceptor.start()

    def close(self) -> None:
        """Stop accepting clients and remove the socket."""
        if self._acceptor is not None:
            self._acceptor.stop()
        self._listener.close()

    def release(self, principal: Principal) -> None:
        """Release the connection slot of a client that has disconnected."""
        self._connections_by_uid[principal.uid] -= 1
        if not self._connections_by_uid[principal.uid]:
            del self._connections_by_uid[principal.uid]

    def rejection_reason(self, principal: Principal) -> str:
        """Return the reason why a client is not admitted, or an empty string if it is."""
        local_root = Principal(self._node, 0, 0)
        principal = principal._replace(
            user=b"", group=b"", group_names=()
        )  # resolved after admission
        if principal.flags & CredentialFlag.UNMAPPED:
            return (
                f"uid {principal.uid} is the overflow ID for unmapped users and is never admitted"
            )
        if principal.flags & CredentialFlag.GROUPS_TRUNCATED:
            return f"cannot verify a user with more than {AIS_GROUPS_MAX} groups"
        if not admits(self.admitted, principal, local_root):
            return f"uid {principal.uid} is not admitted: add it to ais.admit"
        return ""

    def _on_accept(self, stream: socket.socket, _address: object) -> None:
        try:
            principal = self._describe(describe_peer(stream))
        except OSError:
            stream.close()
            return
        self.receive(stream, principal)

    def receive(self, stream: socket.socket, principal: Principal) -> None:
        """Admit or reject a newly accepted connection."""
        code, reason = CsError.ACCESS, self.rejection_reason(principal)
        if not reason:
            code, reason = CsError.NO_RESOURCES, self._limit_reason(principal.uid)
        if reason:
            goodbye = encode_frame(FrameKind.GOODBYE, Goodbye(code, reason.encode()))
            with stream, suppress(OSError):
                stream.send(goodbye, socket.MSG_NOSIGNAL)
            self._on_rejected(principal, reason)
            return
        self._connections_by_uid[principal.uid] += 1
        self._on_admitted(stream, principal)

    def _limit_reason(self, uid: int) -> str:
        """Return the reason why the user may not open another connection, or an empty string.

        An ordinary user may take at most half of the free descriptors.
        """
        total, own = self._connections_by_uid.total(), self._connections_by_uid[uid]
        limit = self.connections_max * (AIS_ROOT_QUOTA_FACTOR if uid == 0 else 1)
        if own >= limit:
            return (
                f"uid {uid} has reached its limit of {limit} connections "
                "(quota.connections_per_user)"
            )
        if uid not in (0, os.geteuid()) and own > self._capacity - total:
            return (
                f"uid {uid} already has {own} connections; the remaining ones are reserved "
                "for other users"
            )
        return (
            ""
            if total < self._capacity
            else f"too many connections: {total} (maximum {self._capacity})"
        )

    def _describe(self, peer: Peer) -> Principal:
        flags = 0
        if peer.uid == NOBODY:
            flags |= CredentialFlag.UNMAPPED
        if peer.has_more_groups:
            flags |= CredentialFlag.GROUPS_TRUNCATED
        if peer.in_other_user_namespace:
            flags |= CredentialFlag.FOREIGN_NAMESPACE
        return Principal(
            self._node,
            peer.uid,
            peer.gid,
            groups=peer.groups,
            pid=peer.pid,
            process=peer.process,
            flags=flags,
            label=peer.label,
        )
