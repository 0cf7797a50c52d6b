"""The listener interface, the request handling that listeners share, and the stream listener.

Every request runs in one of the `Sessions`. A `SignedListener` admits it, authenticates the agent,
has the responder execute it and sends the response. No request is executed until the agent has
answered this connection's challenge, or after it has disconnected. `StreamListener` accepts such
connections over TCP or vsock, whereas the multicast listener makes them by calling the agent back.

Corresponds to common/simple_auth.c and server/{mcast,tcp,vsock}.c in fence-agents' agents/virt.
"""

from __future__ import annotations

import asyncio
import errno
import socket
from collections import Counter
from collections.abc import AsyncIterator, Callable, Coroutine
from contextlib import asynccontextmanager
from dataclasses import dataclass
from functools import partial
from hmac import compare_digest
from typing import Any, Final, Protocol, TypeAlias

from unisono._base.log_events import Log, LogEvent
from unisono._os.linux.acceptor import Acceptor
from unisono._os.linux.sockets import family_of
from unisono._os.lobby import Lobby, limit_descriptors, source_of
from unisono._os.peer_guard import PeerGuard
from unisono.fencing.core.admission import (
    Admission,
    Admitted,
    Challenges,
    DropReason,
    Key,
    KeyRing,
    Refused,
    Rules,
    validate_stream_request,
)
from unisono.fencing.core.schema import SignedSettings, TcpSettings, VsockSettings
from unisono.fencing.daemon.responder import Responder, Response, Statistics
from unisono.fencing.daemon.state_files import Neighbours
from unisono.fencing.daemon.waiting import cancel_all
from unisono.fencing.limits import (
    FENCING_EVICTION_GRACE_SECONDS,
    FENCING_HANDSHAKE_SECONDS_MAX,
    FENCING_SEND_SECONDS_MAX,
)
from unisono.fencing.wire.protocol import (
    BLOCK_BYTES,
    ON,
    REBOOT,
    REQUEST_BYTES,
    SUCCESS,
    answer_challenge,
)

REQUEST_SECONDS_MAX: Final = 1.0
"""Time allowed between accepting a connection and receiving its complete request."""
BACKLOG: Final = 512
LOBBY_MAX: Final = 512
"""Maximum number of connections, on all listeners, that have not sent a valid request yet."""
TOO_MANY_REQUESTS: Final = "too many concurrent requests (see requests_max)"
Work: TypeAlias = Callable[[], Coroutine[Any, Any, bool]]
"""Serves one request and returns whether the response was sent."""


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


@dataclass(eq=False)
class ListenerContext:
    """The components shared by all listeners. `responder` is replaced on reload."""

    admission: Admission
    sessions: Sessions
    challenges: Challenges
    responder: Responder
    statistics: Statistics
    on_log: Callable[[Log], None]
    clock: Callable[[], int]
    neighbours: Neighbours | None = None
    """Where multicast listeners record other hosts; None disables announcements."""
    on_report: Callable[[bytes, str], None] = lambda _data, _source: None
    """Receives the other hosts' reports of their VMs that arrive at a multicast listener."""

    def drop(self, listener: str, source: str, reason: DropReason, text: str) -> None:
        """Count a dropped request and log the reason, unless it is an ordinary retransmission."""
        self.statistics.drop(reason)
        if reason is not DropReason.REPEATED:
            line = f"Dropped request from {source} on {listener}: {text}"
            self.on_log(Log(LogEvent.FENCING_REQUEST_DROPPED, text=line))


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

        Return whether the response was sent or a VM may have been started, so that the request must
        not be repeated. Return None if authentication failed. OSError also means that nothing was
        executed.
        """
        context, source, name = self._context, admitted.source, self._signed.name
        try:
            await authenticate(stream, self._signed.auth_type, admitted.key, context.challenges)
        except HandshakeError as error:
            context.admission.penalize(source.address, self._rules, context.clock())
            text = (
                f"{error}: unless another host answered first, "
                "compare the key files and the auth setting on both sides"
            )
            context.drop(name, str(source), DropReason.PROOF, text)
            return None
        context.sessions.mark_authenticated()
        try:
            async with while_connected(stream):
                response = await context.responder.respond(
                    admitted.request, source, name, admitted.time
                )
        except TimeoutError:
            response = Response(None)
        return await send_response(stream, response) or admitted.request.action in (ON, REBOOT)


class StreamListener(SignedListener):
    """Listens on one TCP address or vsock port.

    An idle connection is closed after one second and never delays others.
    """

    def __init__(
        self, settings: TcpSettings | VsockSettings, keys: KeyRing, context: ListenerContext
    ) -> None:
        super().__init__(context)
        self._socket: socket.socket | None = None
        self._acceptor: Acceptor | None = None
        self.reconfigure(settings, keys)

    def reconfigure(self, settings: TcpSettings | VsockSettings, keys: KeyRing) -> None:
        """Apply new settings and keys for the same address."""
        self.settings = self._signed = settings
        self._rules = Rules(keys, settings.hash_type_min, validate_stream_request)

    def open(self) -> None:
        """Start listening, unless the socket is already open."""
        if self._socket is None:
            self._socket = _listen(self.settings)
            batch_max = self._context.sessions.lobby.batch_max
            self._acceptor = Acceptor(
                self._socket, self._on_accept, batch_max=batch_max, on_backoff=self._on_backoff
            )
            self._acceptor.start()

    def close(self) -> None:
        """Stop listening. Established connections are still served."""
        if self._acceptor is not None:
            self._acceptor.stop()
        if self._socket is not None:
            self._socket.close()
            self._socket = None

    def _on_accept(self, stream: socket.socket, address: Any) -> None:
        # An IPv6 listener also accepts IPv4 agents, under IPv4-mapped addresses.
        self.accepted(stream, str(address[0]).removeprefix("::ffff:"))

    def _on_backoff(self, error: OSError) -> None:
        if error.errno in (errno.EMFILE, errno.ENFILE):
            text = "out of file descriptors: raise LimitNOFILE or lower requests_max"
            self._context.drop(self.settings.name, "unknown peer", DropReason.BUSY, text)

    def accepted(self, stream: socket.socket, source: str) -> None:
        """Start a session for a connection; `source` is an IP address or vsock context ID."""
        sessions, work = self._context.sessions, partial(self._serve, stream, source)
        task = sessions.spawn(source, work, lambda _is_answered: stream.close())
        if victim := sessions.lobby.enter(task, source_of(source)):
            victim.cancel()
            text = "too many connections without a request: closed the busiest address's oldest"
            self._context.drop(self.settings.name, "unknown peer", DropReason.BUSY, text)

    async def _serve(self, stream: socket.socket, source: str) -> bool:
        context, name = self._context, self.settings.name
        try:
            async with asyncio.timeout(REQUEST_SECONDS_MAX):
                data = await read_exactly(stream, REQUEST_BYTES)
        except (HandshakeError, OSError, TimeoutError) as error:
            text = str(error) or f"no request received within {REQUEST_SECONDS_MAX:g} s"
            context.drop(name, source, DropReason.MALFORMED, text)
            return False
        admitted = self._admit(data, source)
        if admitted is None:
            return False
        is_answered = False
        try:
            if context.sessions.promote(source):
                is_answered = bool(await self._serve_connection(stream, admitted))
            else:
                context.drop(name, source, DropReason.BUSY, TOO_MANY_REQUESTS)
        except OSError as error:
            context.drop(name, source, DropReason.PROOF, f"connection lost: {error.strerror}")
        finally:
            now = context.clock()
            context.admission.active.end(admitted.dedup_key, now, is_answered=is_answered)
        return is_answered


def _listen(settings: TcpSettings | VsockSettings) -> socket.socket:
    address: Any
    if isinstance(settings, VsockSettings):
        family, address = socket.AF_VSOCK, (socket.VMADDR_CID_ANY, settings.port)
    else:
        family, address = family_of(settings.address), (settings.address, settings.port)
    listening = socket.socket(family, socket.SOCK_STREAM | socket.SOCK_NONBLOCK)
    try:
        if family != socket.AF_VSOCK:
            listening.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        listening.bind(address)
        listening.listen(BACKLOG)
    except BaseException:
        listening.close()
        raise
    return listening


class Sessions:
    """The requests that are currently being served.

    Each runs in its own task, with global and per-source concurrency limits. When a limit is
    reached, the oldest session that has been slow to authenticate is evicted. Authenticated
    sessions are never evicted.

    A connection waits in `lobby` until its request has passed admission, so that peers without the
    key can neither take the place of a request nor evict one.
    """

    def __init__(self, total_max: int, source_max: int) -> None:
        self.total_max = total_max
        self.source_max = source_max
        self.lobby: Lobby[asyncio.Task[bool]] = Lobby(limit_descriptors(LOBBY_MAX, 1 / 8))
        self._sources: dict[asyncio.Task[bool], str] = {}
        """The source address of each session's task, oldest first."""
        self._counts: Counter[str] = Counter()
        self._unauthenticated: dict[asyncio.Task[bool], float] = {}
        """Start time of each unauthenticated session, oldest first."""
        self._loop = asyncio.get_running_loop()

    def __len__(self) -> int:
        return len(self._sources) + len(self.lobby.sources)

    def start(self, source: str, work: Work, on_done: Callable[[bool], None]) -> bool:
        """Start a session; return False if a limit is reached and no session can be evicted.

        When the session ends, `on_done` is called with whether the response was sent, even if the
        task was cancelled before it ran.
        """
        if has_room := self._make_room(source):
            self._add(self.spawn(source, work, on_done), source)
        return has_room

    def spawn(self, source: str, work: Work, on_done: Callable[[bool], None]) -> asyncio.Task[bool]:
        """Create a session's task, which the caller must put in the lobby."""
        task = asyncio.create_task(work())
        task.add_done_callback(partial(self._on_done, source, on_done))
        return task

    def promote(self, source: str) -> bool:
        """Move the current task out of the lobby; return False if there is no room for it."""
        task = asyncio.current_task()
        assert task is not None
        if has_room := self._make_room(source):
            self.lobby.leave(task)
            self._add(task, source)
        return has_room

    def mark_authenticated(self) -> None:
        """Mark the current task's session as authenticated, which protects it from eviction."""
        task = asyncio.current_task()
        if task is not None:
            self._unauthenticated.pop(task, None)

    async def close(self) -> None:
        """Cancel all sessions and wait for them to finish."""
        await cancel_all([*self._sources, *self.lobby.sources])

    def _make_room(self, source: str) -> bool:
        if self._counts[source] >= self.source_max:
            return self._evict_oldest(source)
        return len(self._sources) < limit_descriptors(self.total_max, 1 / 2) or self._evict_oldest()

    def _add(self, task: asyncio.Task[bool], source: str) -> None:
        self._sources[task] = source
        self._counts[source] += 1
        self._unauthenticated[task] = self._loop.time()

    def _evict_oldest(self, source: str | None = None) -> bool:
        latest = self._loop.time() - FENCING_EVICTION_GRACE_SECONDS
        for task, since in self._unauthenticated.items():
            if since > latest:
                return False
            if source is None or self._sources.get(task) == source:
                task.cancel()
                self._remove(task)
                return True
        return False

    def _on_done(
        self, source: str, notify: Callable[[bool], None], task: asyncio.Task[bool]
    ) -> None:
        self._remove(task)
        with PeerGuard(source, partial(notify, False)):
            notify(not task.cancelled() and task.result())

    def _remove(self, task: asyncio.Task[bool]) -> None:
        self.lobby.leave(task)
        self._unauthenticated.pop(task, None)
        source = self._sources.pop(task, None)
        if source is not None:
            self._counts[source] -= 1
            if not self._counts[source]:
                del self._counts[source]


# -- The connection to an agent --------------------------------------------------------------------


class HandshakeError(Exception):
    """The agent failed to authenticate or closed the connection too early."""


async def authenticate(
    stream: socket.socket, auth_type: int, key: Key, challenges: Challenges
) -> None:
    """Perform mutual authentication; raise HandshakeError or OSError on failure.

    One deadline covers the whole handshake, however slowly the agent sends.
    """
    if not auth_type:
        return
    loop = asyncio.get_running_loop()
    try:
        async with asyncio.timeout(FENCING_HANDSHAKE_SECONDS_MAX):
            peer_challenge = await read_exactly(stream, BLOCK_BYTES)
            answer = challenges.answer(auth_type, key, peer_challenge)
            if answer is None:
                raise HandshakeError("agent reflected one of our challenges")
            own_challenge = challenges.issue()
            await loop.sock_sendall(stream, answer + own_challenge)
            proof = await read_exactly(stream, BLOCK_BYTES)
    except TimeoutError:
        raise HandshakeError(
            f"handshake timed out after {FENCING_HANDSHAKE_SECONDS_MAX} s"
        ) from None
    if not compare_digest(proof, answer_challenge(auth_type, key.secret, own_challenge)):
        raise HandshakeError("agent sent an invalid challenge response")


async def read_exactly(stream: socket.socket, size: int) -> bytes:
    """Read `size` bytes, raising HandshakeError at end of file. The caller must set a timeout."""
    loop = asyncio.get_running_loop()
    data = b""
    while len(data) < size:
        chunk = await loop.sock_recv(stream, size - len(data))
        if not chunk:
            raise HandshakeError(f"agent closed the connection after {len(data)} of {size} bytes")
        data += chunk
    return data


@asynccontextmanager
async def while_connected(stream: socket.socket) -> AsyncIterator[None]:
    """Cancel the block and raise TimeoutError if the agent closes the connection."""
    loop = asyncio.get_running_loop()

    def on_readable() -> None:
        try:
            is_closed = not stream.recv(BLOCK_BYTES)  # any further data is discarded
        except BlockingIOError:
            return
        except OSError:
            is_closed = True
        if is_closed:
            loop.remove_reader(stream)
            timeout.reschedule(loop.time())

    async with asyncio.timeout(None) as timeout:
        loop.add_reader(stream, on_readable)
        try:
            yield
        finally:
            loop.remove_reader(stream)


async def send_response(stream: socket.socket, answer: Response) -> bool:
    """Send a response; return False if it has no result code or cannot be sent."""
    if answer.result is None:
        return False
    data = bytes((answer.result,)) + answer.warning
    if answer.machines:
        data += answer.machines + bytes((SUCCESS,))
    try:
        async with asyncio.timeout(FENCING_SEND_SECONDS_MAX):
            await asyncio.get_running_loop().sock_sendall(stream, data)
    except (OSError, TimeoutError):  # the agent has gone; the outcome is already logged
        return False
    return True
