"""Real ring and AIS daemons in a background thread, for blocking clients and subprocesses.

Each test user has a socket directory of its own. Clients that connect through it are presented to
the cluster with that user's ID, so tests with several users need no privileges.
"""

import asyncio
import socket
import threading
from collections.abc import Coroutine, Iterator, Mapping
from concurrent.futures import Future
from contextlib import ExitStack, contextmanager
from functools import partial
from pathlib import Path
from typing import Any

from tests.ais.daemon.conftest import services_on
from tests.ais.daemon.serving import SECONDS_MAX, Services
from unisono.ais.daemon.client_connection import ClientConnection
from unisono.ais.daemon.service import AisService


class _ImpersonatingService(AisService):
    """A daemon that takes a client's user ID from the socket that it connected to."""

    def __init__(self, uids: Mapping[Path, int], *arguments: Any) -> None:
        super().__init__(*arguments)
        self._uids = uids

    def on_handshake(self, client: ClientConnection) -> None:
        assert self._state is not None
        uid = self._uids[Path(client._stream.getsockname()).parent]
        principal = client.principal._replace(uid=uid, gid=uid, groups=())
        self._state.connect(client.ident, principal)


class ThreadedCluster:
    """The test thread's handle on the daemons."""

    def __init__(self, services: Services, listeners: Mapping[socket.socket, int]) -> None:
        self._services = services
        self._listeners = listeners
        self._loop = asyncio.get_running_loop()

    def audit(self, *words: str) -> list[str]:
        """Wait for audit log lines that contain all of `words`, and return them."""
        self._run(self._services.until(lambda: self._services.audit(*words)))
        return self._services.audit(*words)

    def stop(self, node: int) -> None:
        """Shut down the node's AIS daemon."""
        self._run(self._stop(node))

    def restart(self, node: int) -> None:
        """Restart the node's AIS daemon and wait until it serves requests."""
        self._run(self._stop(node))
        self._run(self._start(node))

    def drop_requests(self, node: int) -> None:
        """Make the node's daemon discard all further input from its current clients."""

        async def patch() -> None:
            for client in self._services.services[node]._clients.values():
                client._on_data = lambda data: None

        self._run(patch())

    def _run(self, coroutine: Coroutine[Any, Any, None]) -> None:
        asyncio.run_coroutine_threadsafe(coroutine, self._loop).result(SECONDS_MAX)

    async def _start(self, *nodes: int) -> None:
        await self._services.start(*nodes)
        members = [self._services.services[node]._members for node in nodes]
        await self._services.until(lambda: all(m._membership._published for m in members))
        for listener, node in self._listeners.items():
            if node in nodes:
                self._loop.add_reader(listener, self._accept, listener, node)

    async def _stop(self, *nodes: int) -> None:
        for listener, node in self._listeners.items():
            if node in nodes:
                self._loop.remove_reader(listener)
        await self._services.stop(*nodes)

    def _accept(self, listener: socket.socket, node: int) -> None:
        stream, address = listener.accept()
        stream.setblocking(False)
        admission = self._services.services[node]._admission
        assert admission is not None
        admission._on_accept(stream, address)


def _listen(directory: Path, stack: ExitStack) -> socket.socket:
    directory.mkdir()
    listener = stack.enter_context(socket.socket(socket.AF_UNIX))
    listener.setsockopt(socket.SOL_SOCKET, socket.SO_PASSCRED, True)
    listener.bind(str(directory / "ais.sock"))
    listener.listen()
    listener.setblocking(False)
    return listener


@contextmanager
def in_thread(users: Mapping[Path, tuple[int, int]]) -> Iterator[ThreadedCluster]:
    """Run a cluster. `users` maps each socket directory to a node ID and a user ID."""
    nodes = range(1, max(node for node, _ in users.values()) + 1)
    uids = {directory: uid for directory, (_, uid) in users.items()}
    ring_directory = next(iter(users)).with_name("ring")
    ring_directory.mkdir()
    started: Future[ThreadedCluster] = Future()
    finished: Future[None] = Future()

    async def serve(listeners: Mapping[socket.socket, int]) -> None:
        try:
            async with services_on(ring_directory, len(nodes)) as services:
                services.create_service = partial(_ImpersonatingService, uids)
                cluster = ThreadedCluster(services, listeners)
                await cluster._start(*nodes)
                started.set_result(cluster)
                await asyncio.wrap_future(finished)
                await cluster._stop(*services.tasks)
        except Exception as error:
            if started.done():
                raise
            started.set_exception(error)

    with ExitStack() as stack:
        listeners = {_listen(directory, stack): node for directory, (node, _) in users.items()}
        thread = threading.Thread(target=asyncio.run, args=[serve(listeners)], name="ais-cluster")
        thread.start()
        stack.callback(thread.join)
        stack.callback(finished.set_result, None)
        yield started.result()
