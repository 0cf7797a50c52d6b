"""Admission: accepts programs on the Unix socket, but nobody whom the configuration leaves out.

Interface:   `Admission` calls `enter` with a stream and whoever is at its other end.
Invariants:  nothing is read from a program before it is admitted; one user cannot take all
             connections, and nobody the daemon's own descriptors.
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
"""Everybody may connect: who is served is decided by what the kernel says."""
BACKLOG: Final = 128


class Admission:
    """Of one daemon."""

    def __init__(
        self,
        path: Path,
        node: int,
        enter: Callable[[socket.socket, Principal], None],
        refuse: Callable[[Principal, str], None],
    ) -> None:
        """NotListening. `refuse` hears who was not let in, and why."""
        self.admitted: tuple[Entry, ...] = ()
        self.connections_max = 0
        """Of one user."""
        self._node = node
        self._enter = enter
        self._refuse = refuse
        self._inside: Counter[int] = Counter()
        """Connections by user."""
        soft, _ = resource.getrlimit(resource.RLIMIT_NOFILE)
        self._space = min(soft - min(DESCRIPTORS_RESERVED, soft // 2), CLIENT_DESCRIPTORS_MAX)
        self._acceptor: Acceptor | None = None
        self._listener = self._listen(path)

    def _listen(self, path: Path) -> Listener:
        listener = Listener(f"unix:{path}")
        path.chmod(MODE)
        listener.socket.listen(BACKLOG)
        pass_credentials(listener.socket, True)  # who connects has it, too
        return listener

    def open(self) -> None:
        """Accept programs."""
        if self._acceptor is None:
            self._acceptor = Acceptor(self._listener.socket, self._on_accept)
        self._acceptor.start()

    def close(self) -> None:
        """Remove the socket."""
        if self._acceptor is not None:
            self._acceptor.stop()
        self._listener.close()

    def left(self, who: Principal) -> None:
        """A program is gone."""
        self._inside[who.uid] -= 1
        if not self._inside[who.uid]:
            del self._inside[who.uid]

    def why_not(self, who: Principal) -> str:
        """Why a program is not admitted; empty if it is."""
        here = Principal(self._node, 0, 0)
        who = who._replace(user=b"", group=b"", group_names=())  # known only to those inside
        if who.doubts & Doubt.UNMAPPED:
            return f"uid {who.uid} stands for all users that have no number here"
        if who.doubts & Doubt.GROUPS_CUT:
            return f"a user with more than {AIS_GROUPS_MAX} groups cannot be checked"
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
        """Somebody has connected."""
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
        """Why a user may not have one more connection; he gets half of what is free, at most."""
        total, own = self._inside.total(), self._inside[uid]
        most = self.connections_max * (AIS_ROOT_SHARE if uid == 0 else 1)
        if own >= most:
            return f"uid {uid} may have {most} connections (quota.connections_per_user)"
        if uid not in (0, os.geteuid()) and own > self._space - total:
            return f"uid {uid} has {own} connections, and other users need the rest"
        return "" if total < self._space else f"there are {total} connections already"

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
