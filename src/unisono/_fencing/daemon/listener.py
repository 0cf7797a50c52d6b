"""What the listeners have in common: what they share, and how a request goes on once it is here."""

import socket
from collections.abc import Callable
from typing import Any, Protocol

from unisono._base.log_events import LogEvent
from unisono._base.ring_interface import Log
from unisono._fencing.core.admission import Admission, Admitted, Refused, Rules, Why
from unisono._fencing.core.proof import Challenges, KeyRing
from unisono._fencing.core.settings import SignedSettings
from unisono._fencing.daemon.agent_stream import NotProved, prove, send_answer, while_connected
from unisono._fencing.daemon.responder import Responder
from unisono._fencing.daemon.sessions import Sessions
from unisono._fencing.daemon.statistics import Statistics


class Shared:
    """What all listeners of the daemon use; `responder` changes with the configuration."""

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

    def drop(self, listener: str, source: str, why: Why, text: str) -> None:
        """Count a request that is not answered, and say why unless that is usual."""
        self.statistics.drop(why)
        if why is not Why.REPEATED:
            line = f"Request from {source} over {listener} dropped: {text}"
            self.on_log(Log(LogEvent.FENCING_REQUEST_DROPPED, text=line))


class Listener(Protocol):
    """One section of `listeners`."""

    settings: Any

    def open(self) -> None:
        """Begin to take requests. OSError when the address cannot be had."""

    def change(self, settings: Any, keys: KeyRing) -> None:
        """Go on with other settings of the same place."""

    def close(self) -> None:
        """Take no more."""

    async def closed(self) -> None:
        """Return when nothing of it is left."""


class SignedListener:
    """A listener whose agents have keys."""

    _signed: SignedSettings
    _rules: Rules

    def __init__(self, shared: Shared) -> None:
        self._shared = shared

    async def closed(self) -> None:
        """Who is being served belongs to the sessions."""

    def _admit(self, data: bytes, source: str) -> Admitted | None:
        """Judge a request; None when it was dropped."""
        shared = self._shared
        verdict = shared.admission.admit(data, source, self._rules, shared.clock())
        if isinstance(verdict, Refused):
            shared.drop(self._signed.name, source, verdict.why, verdict.text)
            if verdict.repeated is not None:
                self._repeated(verdict.repeated)
            return None
        return verdict

    def _repeated(self, admitted: Admitted) -> None:
        """The request is being served, and has come again."""

    async def _converse(self, stream: socket.socket, admitted: Admitted) -> bool | None:
        """Prove, carry out, answer; whether the agent has its answer.

        None, or OSError, when it has not proved its key, so that nothing was done.
        """
        shared, source, name = self._shared, admitted.source, self._signed.name
        try:
            await prove(stream, self._signed.auth_type, admitted.key, shared.challenges)
        except NotProved as error:
            shared.admission.punish(source.address, self._rules, shared.clock())
            text = f"{error}: compare the key files, and auth on both sides"
            shared.drop(name, str(source), Why.PROOF, text)
            return None
        shared.sessions.proved()
        try:
            async with while_connected(stream):
                answer = await shared.responder.answer(
                    admitted.request, source, name, admitted.time
                )
        except TimeoutError:
            return False
        return await send_answer(stream, answer)
