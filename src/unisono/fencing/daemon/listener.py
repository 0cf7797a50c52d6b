"""The listener interface, and the request handling that all listeners share."""

import socket
from collections.abc import Callable
from typing import Any, Protocol

from unisono._base.log_events import Log, LogEvent
from unisono.fencing.core.admission import Admission, Admitted, DropReason, Refused, Rules
from unisono.fencing.core.auth import Challenges, KeyRing
from unisono.fencing.core.settings import SignedSettings
from unisono.fencing.daemon.agent_stream import (
    HandshakeError,
    authenticate,
    send_response,
    while_connected,
)
from unisono.fencing.daemon.neighbours import Neighbours
from unisono.fencing.daemon.responder import Responder
from unisono.fencing.daemon.sessions import Sessions
from unisono.fencing.daemon.statistics import Statistics


class ListenerContext:
    """The components shared by all listeners. `responder` is replaced on reload."""

    def __init__(
        self,
        admission: Admission,
        sessions: Sessions,
        challenges: Challenges,
        responder: Responder,
        statistics: Statistics,
        on_log: Callable[[Log], None],
        clock: Callable[[], int],
    ) -> None:
        self.admission = admission
        self.sessions = sessions
        self.challenges = challenges
        self.responder = responder
        self.statistics = statistics
        self.on_log = on_log
        self.clock = clock
        self.neighbours: Neighbours | None = None
        """Where multicast listeners record other hosts; None disables announcements."""
        self.on_report: Callable[[bytes, str], None] = lambda _data, _source: None
        """Receives the other hosts' reports of their VMs that arrive at a multicast listener."""

    def drop(self, listener: str, source: str, reason: DropReason, text: str) -> None:
        """Count a dropped request and log the reason, unless it is an ordinary retransmission."""
        self.statistics.drop(reason)
        if reason is not DropReason.REPEATED:
            line = f"Dropped request from {source} on {listener}: {text}"
            self.on_log(Log(LogEvent.FENCING_REQUEST_DROPPED, text=line))


class Listener(Protocol):
    """A transport that accepts requests, configured by one section of `listeners`."""

    settings: Any

    def open(self) -> None:
        """Start accepting requests; raise OSError if the address is unavailable."""

    def reconfigure(self, settings: Any, keys: KeyRing) -> None:
        """Apply new settings and keys for the same address."""

    def close(self) -> None:
        """Stop accepting requests."""

    async def wait_closed(self) -> None:
        """Wait until the listener's own tasks have finished."""


class SignedListener:
    """Base class of the listeners that authenticate agents with a key."""

    _signed: SignedSettings
    _rules: Rules

    def __init__(self, context: ListenerContext) -> None:
        self._context = context

    async def wait_closed(self) -> None:
        """Return immediately, because requests in progress are owned by `Sessions`."""

    def _admit(self, data: bytes, source: str) -> Admitted | None:
        """Run admission control; log the reason and return None if the request is dropped."""
        context = self._context
        verdict = context.admission.admit(data, source, self._rules, context.clock())
        if isinstance(verdict, Refused):
            context.drop(self._signed.name, source, verdict.reason, verdict.text)
            if verdict.duplicate is not None:
                self._on_duplicate(verdict.duplicate)
            return None
        return verdict

    def _on_duplicate(self, admitted: Admitted) -> None:
        """Handle a duplicate of an active request. The default is to ignore it."""

    async def _serve_connection(self, stream: socket.socket, admitted: Admitted) -> bool | None:
        """Authenticate the agent, execute its request and send the response.

        Return whether the response was sent, or None if authentication failed. OSError also means
        that nothing was executed.
        """
        context, source, name = self._context, admitted.source, self._signed.name
        try:
            await authenticate(stream, self._signed.auth_type, admitted.key, context.challenges)
        except HandshakeError as error:
            context.admission.penalize(source.address, self._rules, context.clock())
            text = f"{error}: compare the key files and the auth setting on both sides"
            context.drop(name, str(source), DropReason.PROOF, text)
            return None
        context.sessions.mark_authenticated()
        try:
            async with while_connected(stream):
                response = await context.responder.respond(
                    admitted.request, source, name, admitted.time
                )
        except TimeoutError:
            return False
        return await send_response(stream, response)
