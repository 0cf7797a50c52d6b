"""A fake single-node daemon that serves the stream protocol on a real socket.

It follows the rules of CPG: a join completes with a view, senders receive their own messages, and a
client that disconnects leaves with reason PROCDOWN. Tests can make it report that it is busy,
reject requests, crash, send arbitrary bytes or stop reading.
"""

import asyncio
import json
import threading
from collections.abc import Awaitable, Callable, Iterable, Iterator
from contextlib import contextmanager
from itertools import count
from pathlib import Path
from typing import Self, TypeVar

from unisono._base.errors import CsError, WireError
from unisono._base.ids import NodeId, Pid, RingId, RingSeq
from unisono._os.linux.endpoint import peer_credentials
from unisono.engine.values import Reason
from unisono.engine.wire import stream_protocol
from unisono.engine.wire.announcement import Announcement
from unisono.engine.wire.stream_protocol import Member, decode_batch

RECEIVE_BYTES = 256 * 1024
T = TypeVar("T")


class Client:
    """The daemon's record of one connection."""

    def __init__(self, writer: asyncio.StreamWriter, pid: Pid) -> None:
        self.writer = writer
        self.pid = pid
        self.group: bytes | None = None
        self.rings = False

    def send(self, *pieces: bytes | memoryview) -> None:
        if not self.writer.is_closing():
            self.writer.writelines(pieces)


class FakeDaemon:
    """A daemon that listens on `directory`/unisono.sock. It can be killed and started again."""

    other_nodes: tuple[int, ...] = ()

    def __init__(self, directory: Path, *, node_id: int = 1, distinct_pids: bool = False) -> None:
        self.path = directory / "unisono.sock"
        self.node_id = NodeId(node_id)
        self.ring = RingId(NodeId(node_id), RingSeq(4))
        self.pids = count(1001) if distinct_pids else None
        """If set, each connection gets its own pid, so that one process can act as several members.
        """
        self.busy_hellos = 0
        """The number of upcoming handshakes to reject with TRY_AGAIN."""
        self.busy = 0
        """The number of upcoming joins and leaves to reject with TRY_AGAIN."""
        self.refuse_hello: CsError | None = None
        self.announcement = stream_protocol.THIS_PROCESS
        self.reading = asyncio.Event()
        self.reading.set()
        self.echo_limit: int | None = None
        """If set, the daemon stops reading from a client that has this many bytes of unread output.
        """
        self.transitional = False
        """Whether to mark deliveries as transitional."""
        self.quorate = True
        self.batches: list[bytes] = []
        """Every batch received, in order."""
        self.frames: list[stream_protocol.ToDaemon] = []
        """Every frame received, except SEND frames."""
        self.clients: list[Client] = []
        self._server: asyncio.Server | None = None
        self._serving: set[asyncio.Task[None]] = set()

    async def __aenter__(self) -> Self:
        await self.start()
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.die()

    async def start(self) -> None:
        self._server = await asyncio.start_unix_server(self._serve, self.path, limit=RECEIVE_BYTES)

    async def die(self) -> None:
        """Drop all connections and the listener, as SIGKILL would."""
        server, self._server = self._server, None
        if server is None:
            return
        server.close()
        self.path.unlink(missing_ok=True)
        for client in self.clients:
            client.writer.transport.abort()
        self.clients.clear()
        self.reading.set()
        while self._serving:
            await asyncio.wait(self._serving)

    # -- controls for tests ------------------------------------------------------------------------

    def change_ring(self, members: Iterable[int] = (1,)) -> None:
        """Announce a new ring to the clients that asked for ring events."""
        self.ring = RingId(self.ring.rep, RingSeq(self.ring.seq + 4))
        for client in self.clients:
            if client.group is not None and client.rings:
                client.send(stream_protocol.encode_ring(self.ring, list(members)))

    def send_raw(self, data: bytes) -> None:
        """Send raw bytes to every client."""
        for client in self.clients:
            client.send(data)

    def members(self, group: bytes) -> list[Member]:
        return sorted(
            Member(self.node_id, client.pid) for client in self.clients if client.group == group
        )

    # -- serving -----------------------------------------------------------------------------------

    async def _serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        task = asyncio.current_task()
        assert task is not None
        self._serving.add(task)
        task.add_done_callback(self._serving.discard)
        credentials = peer_credentials(writer.get_extra_info("socket"))
        pid = credentials.pid if self.pids is None else Pid(next(self.pids))
        client = Client(writer, pid)
        self.clients.append(client)
        try:
            await self._read(reader, client)
        except (WireError, ConnectionError):
            pass
        finally:
            if client in self.clients:
                self.clients.remove(client)
                self._remove_member(client, Reason.PROCDOWN)
            writer.transport.abort()

    async def _read(self, reader: asyncio.StreamReader, client: Client) -> None:
        stream = b""
        while chunk := await reader.read(RECEIVE_BYTES):
            stream += chunk
            frames, used = stream_protocol.split_frames(memoryview(stream))
            for frame in frames:
                self._on_frame(client, stream_protocol.decode_to_daemon(frame))
            stream = stream[used:]
            await self.reading.wait()
            if self.echo_limit is not None:
                client.writer.transport.set_write_buffer_limits(high=self.echo_limit)
                await client.writer.drain()

    def _on_frame(self, client: Client, frame: stream_protocol.ToDaemon) -> None:
        if isinstance(frame, stream_protocol.Send):
            self._multicast(client, frame.batch)
            return
        self.frames.append(frame)
        match frame:
            case stream_protocol.Hello(announcement):
                self._on_hello(client, announcement)
            case stream_protocol.Join(name, rings):
                answer = self._join(client, name, rings)
                client.send(stream_protocol.encode_reply(stream_protocol.Kind.JOIN, answer))
                if answer == CsError.OK:
                    self._announce_join(client)
            case stream_protocol.Leave():
                answer = self._busy_or_ok()
                client.send(stream_protocol.encode_reply(stream_protocol.Kind.LEAVE, answer))
                if answer == CsError.OK:
                    self._remove_member(client, Reason.LEAVE, to=[client])
            case stream_protocol.Query(request, stream_protocol.QueryType.STATUS, _):
                status = json.dumps(
                    {
                        "node_id": self.node_id,
                        "clients": len(self.clients),
                        "nodes": [self.node_id, *self.other_nodes],
                    }
                )
                client.send(stream_protocol.encode_answer(request, status.encode()))
            case stream_protocol.Query(request, stream_protocol.QueryType.MEMBERS, name):
                client.send(
                    stream_protocol.encode_answer(
                        request, stream_protocol.view_body(self.members(name))
                    )
                )
            case stream_protocol.Query(request):
                client.send(stream_protocol.encode_answer(request, error=CsError.NOT_SUPPORTED))

    def _on_hello(self, client: Client, theirs: Announcement) -> None:
        rejection = self.refuse_hello
        if self.busy_hellos:
            self.busy_hellos -= 1
            rejection = CsError.TRY_AGAIN
        if rejection:
            client.send(stream_protocol.encode_reply(stream_protocol.Kind.HELLO, rejection))
            client.writer.close()
            return
        if self.announcement.level_with(theirs) is not None:
            client.send(stream_protocol.encode_welcome(self.node_id, client.pid, self.ring))
            return
        client.send(stream_protocol.encode_incompatible(self.announcement))
        client.writer.close()

    def _busy_or_ok(self) -> CsError:
        if self.busy:
            self.busy -= 1
            return CsError.TRY_AGAIN
        return CsError.OK

    def _join(self, client: Client, name: bytes, rings: bool) -> CsError:
        if Member(self.node_id, client.pid) in self.members(name):
            return CsError.EXIST
        answer = self._busy_or_ok()
        if answer == CsError.OK:
            client.group, client.rings = name, rings
        return answer

    def _announce_join(self, client: Client) -> None:
        assert client.group is not None
        joined = [Member(self.node_id, client.pid, Reason.JOIN)]
        members = self.members(client.group)
        self._notify(
            client.group, stream_protocol.encode_view(members, joined, [], quorate=self.quorate)
        )
        if client.rings:
            client.send(stream_protocol.encode_ring(self.ring, [self.node_id]))

    def _remove_member(self, client: Client, reason: Reason, to: Iterable[Client] = ()) -> None:
        group, client.group = client.group, None
        if group is None:
            return
        left = [Member(self.node_id, client.pid, reason)]
        view = stream_protocol.encode_view(self.members(group), [], left)
        self._notify(group, view)
        for other in to:
            other.send(view)

    def _multicast(self, client: Client, batch: memoryview) -> None:
        if client.group is None:
            return
        payload = bytes(batch)
        self.batches.append(payload)
        header = stream_protocol.batch_header(
            self.node_id, client.pid, len(payload), int(self.transitional)
        )
        self._notify(client.group, header, payload)

    def _notify(self, group: bytes, *pieces: bytes) -> None:
        for client in self.clients:
            if client.group == group:
                client.send(*pieces)

    @property
    def messages(self) -> list[bytes]:
        """The payloads of all messages received, in order."""
        return [message for batch in self.batches for message in decode_batch(batch)]


class ThreadedDaemon:
    """A handle on a fake daemon that runs in another thread."""

    def __init__(self, daemon: FakeDaemon, loop: asyncio.AbstractEventLoop) -> None:
        self.daemon = daemon
        self._loop = loop

    def run(self, call: Callable[[FakeDaemon], T]) -> T:
        """Call a function in the daemon's thread and return its result."""

        async def do() -> T:
            return call(self.daemon)

        return asyncio.run_coroutine_threadsafe(do(), self._loop).result(60)

    def wait(self, call: Callable[[FakeDaemon], Awaitable[None]]) -> None:
        """Run a coroutine function in the daemon's thread and wait for it."""

        async def do() -> None:
            await call(self.daemon)

        asyncio.run_coroutine_threadsafe(do(), self._loop).result(60)


@contextmanager
def daemon_in_thread(directory: Path, *, distinct_pids: bool = False) -> Iterator[ThreadedDaemon]:
    """Run a fake daemon in a thread, for blocking clients and other processes."""
    ready = threading.Event()
    running: list[ThreadedDaemon] = []
    finished: list[asyncio.Event] = []

    async def serve() -> None:
        finished.append(asyncio.Event())
        async with FakeDaemon(directory, distinct_pids=distinct_pids) as daemon:
            running.append(ThreadedDaemon(daemon, asyncio.get_running_loop()))
            ready.set()
            await finished[0].wait()

    thread = threading.Thread(target=asyncio.run, args=[serve()], name="fake-daemon")
    thread.start()
    assert ready.wait(60)
    try:
        yield running[0]
    finally:
        running[0]._loop.call_soon_threadsafe(finished[0].set)
        thread.join(60)
