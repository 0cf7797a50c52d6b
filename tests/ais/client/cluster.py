"""A small AIS cluster within the test: one state, and a daemon for each user on each node.

Who a program is depends on the directory through which it connects, not on the kernel.
"""

import asyncio
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any, TypeVar

from unisono._base.errors import CsError
from unisono._base.ids import SECOND
from unisono.ais._daemon.members import QUESTIONS
from unisono.ais._services.clm import Membership
from unisono.ais._services.context import RequestError
from unisono.ais._services.state import State
from unisono.ais._wire.clm import ClusterNode
from unisono.ais._wire.identity import ConnectionId, Principal
from unisono.ais._wire.messages import (
    Members,
    Operation,
    OperationType,
    decode_message,
    encode_message,
    encode_operation,
)
from unisono.ais._wire.objects import END, AuditRecord, Notification, QuorumChanged, Reply, Response
from unisono.ais._wire.records import encode
from unisono.ais._wire.stream import (
    VERSION,
    Frame,
    FrameKind,
    FrameReader,
    Goodbye,
    Welcome,
    decode_body,
    encode_frame,
)

T = TypeVar("T")


class Program:
    """What the daemon knows of one connection."""

    def __init__(self, ident: ConnectionId, writer: asyncio.StreamWriter) -> None:
        self.ident = ident
        self.writer = writer
        self.confirmed = 0


class Cluster:
    """All daemons; they have one state."""

    def __init__(self, *nodes: int) -> None:
        self.state = State()
        self.members = {node: Membership(node) for node in nodes}
        self.programs: dict[ConnectionId, Program] = {}
        self.servers: list[asyncio.Server] = []
        self.audit: list[AuditRecord] = []
        self.is_quorate = True
        self.is_mute = False
        """Whether nobody gets an answer."""
        self.is_deaf = False
        """Whether nobody's requests are heard."""
        self.incarnations = dict.fromkeys(nodes, 1)
        self.view = 0
        self.nodes: tuple[int, ...] = ()
        self._numbers = iter(range(1, 1 << 30))
        self._alarm: asyncio.TimerHandle | None = None
        self.change_view(*nodes)

    # -- what happens to the cluster ---------------------------------------------------------------

    async def serve(self, directory: Path, node: int, uid: int, gid: int = 0) -> Path:
        """Programs that connect through the directory are this user's, on this node."""
        directory.mkdir()  # noqa: ASYNC240  of the test's own
        principal = Principal(node, uid, gid or uid, pid=uid)

        async def accept(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
            await self._serve(principal, reader, writer)

        server = await asyncio.start_unix_server(accept, directory / "ais.sock")
        self.servers.append(server)
        return directory

    def change_view(self, *nodes: int) -> None:
        """These are the members from now on."""
        self.view += 1
        self.nodes = nodes
        everybody = [
            ClusterNode(node, b"n%d" % node, (b"127.0.0.1",), True, 0, 0) for node in nodes
        ]
        for node in nodes:
            self.members[node].change_view(self.view, everybody, 0)
            for other in nodes:
                self.members[node].learn(other, 1_000 + other)
        for ident in [ident for ident in self.programs if ident.node not in nodes]:
            self.end(ident, CsError.LIBRARY, "this node was cut off")
        if nodes:
            body = encode(Members, Members(nodes))
            self.order(OperationType.MEMBERS, body, ConnectionId(nodes[0], 1, 0))

    def set_quorum(self, is_quorate: bool) -> None:
        """Requests are served, or refused; programs are told."""
        self.is_quorate = is_quorate
        for ident in self.programs:
            self._write(ident, encode_frame(FrameKind.NOTICE, QuorumChanged(is_quorate)))

    def restart(self, *nodes: int) -> None:
        """The daemons of these nodes end without a word, and others begin."""
        self.is_mute = self.is_deaf = False
        for ident in [ident for ident in self.programs if ident.node in nodes]:
            self.programs.pop(ident).writer.close()
        if set(nodes) == set(self.nodes):
            self.state = State()
        for node in nodes:
            self.incarnations[node] += 1
            me = ConnectionId(node, self.incarnations[node], 0)
            self.order(OperationType.MEMBERS, encode(Members, Members(self.nodes)), me)

    def end(self, ident: ConnectionId, code: CsError, reason: str) -> None:
        """The daemon ends a connection."""
        program = self.programs.pop(ident)
        goodbye = Goodbye(code, reason.encode())
        program.writer.write(encode_frame(FrameKind.GOODBYE, goodbye))
        program.writer.close()

    async def close(self) -> None:
        """All daemons end."""
        if self._alarm:
            self._alarm.cancel()
        for server in self.servers:
            server.close()
        for program in list(self.programs.values()):
            program.writer.close()
        while self.programs:
            await asyncio.sleep(0)

    # -- operations --------------------------------------------------------------------------------

    def order(
        self,
        kind: OperationType,
        body: bytes = b"",
        origin: ConnectionId | None = None,
        sequence: int = 0,
        confirmed: int = 0,
    ) -> None:
        """The state applies this; what comes of it goes to the programs."""
        origin = origin or ConnectionId(1, 1, 0)
        now = time.time_ns()
        operation = Operation(kind, origin, now, sequence, confirmed, body)
        self.state.apply(encode_operation(operation))
        assert not self.state.faults, self.state.faults
        self._deliver()
        if self._alarm:
            self._alarm.cancel()
            self._alarm = None
        if (due := self.state.deadline()) < END:
            loop = asyncio.get_running_loop()
            seconds = max(0, due - now) / SECOND + 0.001
            self._alarm = loop.call_later(seconds, self.order, OperationType.TICK)

    def _deliver(self) -> None:
        for output in self.state.drain():
            match output:
                case Reply(ident, sequence, response):
                    self._write(ident, encode_frame(FrameKind.RESULT, response, sequence))
                case Notification(ident, value):
                    self._write(ident, encode_frame(FrameKind.NOTICE, value))
                case AuditRecord():
                    self.audit.append(output)
        for membership in self.members.values():
            for notice in membership.drain():
                self._write(notice.connection, encode_frame(FrameKind.NOTICE, notice.value))

    def _write(self, ident: ConnectionId, frame: bytes) -> None:
        if (program := self.programs.get(ident)) and not self.is_mute:
            program.writer.write(frame)

    # -- programs ----------------------------------------------------------------------------------

    async def _serve(
        self, principal: Principal, reader: asyncio.StreamReader, writer: asyncio.StreamWriter
    ) -> None:
        ident = ConnectionId(principal.node, self.incarnations[principal.node], next(self._numbers))
        program = self.programs[ident] = Program(ident, writer)
        frames = FrameReader()
        with suppress(ConnectionError):  # it went without reading everything
            while data := await reader.read(1 << 16):
                for frame in frames.feed(data):
                    if not self.is_deaf:
                        self._on_frame(program, principal, frame)
        self.programs.pop(ident, None)
        self.members[principal.node].leave(ident)
        self.order(OperationType.DISCONNECT, b"", ident)
        writer.close()

    def _on_frame(self, program: Program, principal: Principal, frame: Frame) -> None:
        match frame.kind:
            case FrameKind.HELLO:
                self.order(OperationType.CONNECT, encode(Principal, principal), program.ident)
                welcome = Welcome(VERSION, program.ident, principal.node)
                self._write(program.ident, encode_frame(FrameKind.WELCOME, welcome))
            case FrameKind.CONFIRMED:
                program.confirmed = frame.sequence
            case FrameKind.REQUEST if frame.body[:2] in QUESTIONS:
                response = self._ask_membership(program.ident, decode_body(frame))
                self._write(program.ident, encode_frame(FrameKind.RESULT, response, frame.sequence))
            case FrameKind.REQUEST:
                self._on_request(program, frame)

    def _on_request(self, program: Program, frame: Frame) -> None:
        response: Response | None = Response(CsError.TRY_AGAIN, b"no quorum")
        if self.is_quorate and program.ident.node in self.nodes:
            response = self.state.dry_run(program.ident, frame.body)
        if response is None:
            self.order(
                OperationType.REQUEST, frame.body, program.ident, frame.sequence, program.confirmed
            )
        else:
            self._deliver()
            self._write(program.ident, encode_frame(FrameKind.RESULT, response, frame.sequence))

    def _ask_membership(self, ident: ConnectionId, request: Any) -> Response:
        try:
            result = self.members[ident.node].ask(ident, request)
        except RequestError as refused:
            return Response(refused.code, refused.reason.encode(), refused.part)
        assert decode_message(encode_message(result)) == result
        return Response(CsError.OK, body=encode_message(result))


class Threaded:
    """A cluster in a thread of its own, for blocking programs and other processes."""

    def __init__(self, cluster: Cluster, loop: asyncio.AbstractEventLoop) -> None:
        self.cluster = cluster
        self._loop = loop

    def call(self, do: Callable[[Cluster], T]) -> T:
        """Call in the cluster's thread, and wait."""

        async def run() -> T:
            return do(self.cluster)

        return asyncio.run_coroutine_threadsafe(run(), self._loop).result(60)


@contextmanager
def in_thread(users: dict[Path, tuple[int, int]]) -> Iterator[Threaded]:
    """`users`: node and user by directory."""
    ready = threading.Event()
    running: list[Threaded] = []
    ended: list[asyncio.Event] = []

    async def serve() -> None:
        ended.append(asyncio.Event())
        cluster = Cluster(*sorted({node for node, _ in users.values()}))
        for directory, (node, uid) in users.items():
            await cluster.serve(directory, node, uid)
        running.append(Threaded(cluster, asyncio.get_running_loop()))
        ready.set()
        await ended[0].wait()
        await cluster.close()

    thread = threading.Thread(target=asyncio.run, args=[serve()], name="ais-cluster")
    thread.start()
    assert ready.wait(60)
    try:
        yield running[0]
    finally:
        running[0]._loop.call_soon_threadsafe(ended[0].set)
        thread.join(60)
