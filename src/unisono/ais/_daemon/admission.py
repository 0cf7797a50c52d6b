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
from unisono._linux.acceptor import Acceptor
from unisono._linux.credentials import pass_credentials
from unisono._linux.listen_socket import Listener
from unisono._linux.peer import NOBODY, Peer, describe_peer
from unisono.ais._limits import AIS_ROOT_SHARE
from unisono.ais._services.policy import admits
from unisono.ais._wire.identity import Doubt, Entry, Principal
from unisono.ais._wire.stream import FrameKind, Goodbye, encode_frame

MODE: Final = 0o666
"""The socket's file mode. Any user may connect; admission depends on the peer's credentials."""
BACKLOG: Final = 128


class Admission:
    """The listener that accepts clients and applies `ais.admit` and the connection limits."""

    def __init__(
        self,
        path: Path,
        node: int,
        enter: Callable[[socket.socket, Principal], None],
        refuse: Callable[[Principal, str], None],
    ) -> None:
        """Bind the socket.

        `on_admitted` receives each admitted connection, and `on_rejected` the principal and reason
        of each rejected one.

        Raises:
            NotListening: If the socket cannot be bound.
        """
        self.admitted: tuple[Entry, ...] = ()
        self.connections_max = 0
        """The maximum number of connections per user."""
        self._node = node
        self._enter = enter
        self._refuse = refuse
        self._inside: Counter[int] = Counter()
        """The number of open connections, by user ID."""
        soft, _ = resource.getrlimit(resource.RLIMIT_NOFILE)
        self._space = min(soft - min(DESCRIPTORS_RESERVED, soft // 2), CLIENT_DESCRIPTORS_MAX)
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

    def left(self, who: Principal) -> None:
        """Release the connection slot of a client that has disconnected."""
        self._inside[who.uid] -= 1
        if not self._inside[who.uid]:
            del self._inside[who.uid]

    def why_not(self, who: Principal) -> str:
        """Return the reason why a client is not admitted, or an empty string if it is."""
        here = Principal(self._node, 0, 0)
        who = who._replace(user=b"", group=b"", group_names=())  # resolved after admission
        if who.doubts & Doubt.UNMAPPED:
            return f"uid {who.uid} is the overflow ID for unmapped users and is never admitted"
        if who.doubts & Doubt.GROUPS_CUT:
            return f"cannot verify a user with more than {AIS_GROUPS_MAX} groups"
        if not admits(self.admitted, who, here):
            return f"uid {who.uid} is not admitted: add it to ais.admit"
        return ""

    def _on_accept(self, stream: socket.socket, _address: object) -> None:
        try:
            principal = self._describe(describe_peer(stream))
        except OSError:
            stream.close()
            return
        self.receive(stream, principal)

    def receive(self, stream: socket.socket, who: Principal) -> None:
        """Admit or reject a newly accepted connection."""
        code, reason = CsError.ACCESS, self.why_not(who)
        if not reason:
            code, reason = CsError.NO_RESOURCES, self._lack(who.uid)
        if reason:
            goodbye = encode_frame(FrameKind.GOODBYE, Goodbye(code, reason.encode()))
            with stream, suppress(OSError):
                stream.send(goodbye, socket.MSG_NOSIGNAL)
            self._refuse(who, reason)
            return
        self._inside[who.uid] += 1
        self._enter(stream, who)

    def _lack(self, uid: int) -> str:
        """Return the reason why the user may not open another connection, or an empty string.

        An ordinary user may take at most half of the free descriptors.
        """
        total, own = self._inside.total(), self._inside[uid]
        most = self.connections_max * (AIS_ROOT_SHARE if uid == 0 else 1)
        if own >= most:
            return (
                f"uid {uid} has reached its limit of {most} connections "
                "(quota.connections_per_user)"
            )
        if uid not in (0, os.geteuid()) and own > self._space - total:
            return (
                f"uid {uid} already has {own} connections; the remaining ones are reserved "
                "for other users"
            )
        return (
            "" if total < self._space else f"too many connections: {total} (maximum {self._space})"
        )

    def _describe(self, peer: Peer) -> Principal:
        doubts = 0
        if peer.uid == NOBODY:
            doubts |= Doubt.UNMAPPED
        if peer.has_more_groups:
            doubts |= Doubt.GROUPS_CUT
        if peer.is_in_other_namespace:
            doubts |= Doubt.FOREIGN_NAMESPACE
        return Principal(
            self._node,
            peer.uid,
            peer.gid,
            groups=peer.groups,
            pid=peer.pid,
            process=peer.process,
            doubts=doubts,
            label=peer.label,
        )
