"""Tests of the blocking client against a fake daemon, from one thread and from several."""

import socket
import sys
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path

import pytest

from tests.engine.client.fake_daemon import FakeDaemon, ThreadedDaemon, daemon_in_thread
from tests.engine.client.test_stream_core import ME, RING
from tests.engine.client.waiting import block_until, record_retries
from unisono import ClusterTimeout, blocking
from unisono._base.errors import ClusterError, ConnectionLost, CsError, UsageError
from unisono._base.limits import MESSAGE_BYTES_MAX
from unisono.blocking import Batch, Gap, Message, Reason, View
from unisono.engine.client.core import CommitTracker, State
from unisono.engine.client.sync.backend import StreamConnection
from unisono.engine.wire import stream_protocol
from unisono.engine.wire.stream_protocol import decode_batch, encode_batch


@pytest.fixture
def daemon(tmp_path: Path) -> Iterator[ThreadedDaemon]:
    with daemon_in_thread(tmp_path, distinct_pids=True) as daemon:
        yield daemon


def messages(group: blocking.Group, count: int) -> list[bytes]:
    received: list[bytes] = []
    while len(received) < count:
        event = group.next(timeout=60)
        if isinstance(event, Message):
            received.append(event.data)
    return received


def test_blocking_group_sends_and_receives(daemon: ThreadedDaemon, tmp_path: Path) -> None:
    with blocking.connect(tmp_path) as node, node.group("g") as group:
        assert node.admin.node_id == 1
        assert group.members == (group.me,)
        assert group.next(timeout=60) == View((group.me,), {group.me: Reason.JOIN}, {})
        group.send(b"hello")
        group.send(b"ledger", safe=True)
        seen = []
        for event in group:
            seen.append(event)
            if len(seen) == 2:
                break
        assert seen == [Message(group.me, b"hello"), Message(group.me, b"ledger")]
        assert node.admin.group_members("g") == (group.me,)
        assert node.admin.status()["node_id"] == 1


def test_send_writes_to_the_socket_before_returning(daemon: ThreadedDaemon, tmp_path: Path) -> None:
    with blocking.connect(tmp_path) as node, node.group("g") as group, node.group("g") as other:
        for number in range(3):
            group.send(b"%d" % number)
            assert messages(other, 1) == [b"%d" % number]


def test_send_many_uses_few_batches(daemon: ThreadedDaemon, tmp_path: Path) -> None:
    sent = [b"%6d" % number for number in range(6_000)]
    with blocking.connect(tmp_path) as node, node.group("g") as group:
        group.send_many(sent)
        seen: list[bytes] = []
        for event in group.batches():
            if isinstance(event, Batch):
                seen += event.payloads
            if len(seen) == len(sent):
                break
        assert seen == sent
    assert daemon.run(lambda fake: len(fake.batches)) < 10


def test_large_messages_do_not_deadlock_on_full_sockets(
    daemon: ThreadedDaemon, tmp_path: Path
) -> None:
    with blocking.connect(tmp_path) as node, node.group("g") as group:
        for number in range(10):
            group.send(bytes([number]) * MESSAGE_BYTES_MAX)
            if number >= 3:
                messages(group, 1)
        assert [message[0] for message in messages(group, 3)] == [7, 8, 9]
        with pytest.raises(ClusterError) as caught:
            group.send(bytes(MESSAGE_BYTES_MAX + 1))
        assert caught.value.code is CsError.TOO_BIG


def test_concurrent_senders_lose_no_messages(daemon: ThreadedDaemon, tmp_path: Path) -> None:
    def send(name: int) -> None:
        for step in range(100):
            group.send(b"%d:%d" % (name, step))

    with blocking.connect(tmp_path) as node, node.group("g") as group:
        with ThreadPoolExecutor(4) as threads:
            reader = threads.submit(messages, group, 300)
            for name in range(3):
                threads.submit(send, name)
            seen = reader.result(timeout=60)
        for name in range(3):
            own = [int(m[2:]) for m in seen if m.startswith(b"%d:" % name)]
            assert own == list(range(100))


@pytest.fixture
def frequent_thread_switches() -> Iterator[None]:
    """Make the interpreter switch threads as often as possible."""
    before = sys.getswitchinterval()
    sys.setswitchinterval(1e-6)
    yield
    sys.setswitchinterval(before)


@pytest.mark.usefixtures("frequent_thread_switches")
def test_concurrent_readers_get_each_message_once(daemon: ThreadedDaemon, tmp_path: Path) -> None:
    def read(group: blocking.Group) -> list[bytes]:
        received = []
        while (event := group.next(timeout=60)) != Message(group.me, b"end"):
            received += [event.data] if isinstance(event, Message) else []
        return received

    with blocking.connect(tmp_path) as node, node.group("g") as group:
        with ThreadPoolExecutor(3) as threads:
            readers = [threads.submit(read, group) for _ in range(3)]
            sent = [b"%d" % number for number in range(2000)]
            for start in range(0, len(sent), 20):
                group.send_many(sent[start : start + 20])
            for _ in readers:
                group.send(b"end")
        received = [data for reader in readers for data in reader.result()]
        # the remainder of a batch that a reader abandoned
        received += messages(group, len(sent) - len(received))
    assert sorted(received, key=int) == sent


def test_leave_ends_iteration_in_another_thread(daemon: ThreadedDaemon, tmp_path: Path) -> None:
    with blocking.connect(tmp_path) as node, node.group("g") as group:
        first = threading.Event()

        def read() -> int:
            count = 0
            for _ in group:
                count += 1
                first.set()
            return count

        with ThreadPoolExecutor(1) as threads:
            reader = threads.submit(read)
            assert first.wait(60)
            group.leave()
            assert reader.result(timeout=60) == 1
        with pytest.raises(UsageError):
            group.send(b"late")


def test_close_wakes_blocked_reader(daemon: ThreadedDaemon, tmp_path: Path) -> None:
    with blocking.connect(tmp_path) as node, node.group("g") as group:
        group.next(timeout=60)
        with ThreadPoolExecutor(1) as threads:
            waiting = threads.submit(group.next)
            block_until(lambda: is_blocked(group))
            group.close()
            with pytest.raises(UsageError):
                waiting.result(timeout=60)


def is_blocked(group: blocking.Group) -> bool:
    """Return True if a thread is waiting for input, or for space in the socket."""
    assert group._connection is not None
    return group._connection._read_lock.is_taken


def flood(group: blocking.Group) -> None:
    while True:
        group.send(bytes(100_000))


@pytest.mark.parametrize("work", [blocking.Group.next, flood])
def test_leave_times_out_while_another_thread_is_blocked(
    daemon: ThreadedDaemon, tmp_path: Path, work: Callable[[blocking.Group], object]
) -> None:
    with blocking.connect(tmp_path) as node, ThreadPoolExecutor(1) as threads:
        group = node.group("g")
        group.join()
        daemon.run(lambda fake: fake.reading.clear())
        group.send(b"the last one that it reads")
        messages(group, 1)
        waiting = threads.submit(work, group)
        block_until(lambda: is_blocked(group))
        node._node._timeout = 0.01
        with pytest.raises(ClusterTimeout) as caught:
            group.leave()
        assert caught.value.code is CsError.TIMEOUT
        with pytest.raises((UsageError, ConnectionLost)):
            waiting.result(timeout=60)


def test_next_times_out_without_events(daemon: ThreadedDaemon, tmp_path: Path) -> None:
    with blocking.connect(tmp_path) as node, node.group("g") as group:
        group.next(timeout=60)
        start = time.monotonic()
        with pytest.raises(ClusterTimeout, match=r"within 0\.01 seconds"):
            group.next(timeout=0.01)
        assert time.monotonic() - start >= 0.01


def test_send_blocks_until_daemon_resumes_reading(daemon: ThreadedDaemon, tmp_path: Path) -> None:
    sent: list[int] = []

    def flood() -> None:
        for number in range(200):
            group.send(b"%3d" % number + bytes(20_000))
            sent.append(number)

    with blocking.connect(tmp_path) as node, node.group("g") as group:
        daemon.run(lambda fake: fake.reading.clear())
        with ThreadPoolExecutor(1) as threads:
            flooding = threads.submit(flood)
            block_until(lambda: is_blocked(group))
            stalled_at = len(sent)
            daemon.run(lambda fake: fake.reading.set())
            assert [int(message[:3]) for message in messages(group, 200)] == list(range(200))
            flooding.result(timeout=60)
    assert stalled_at < 150


def test_daemon_crash_raises_connection_lost(daemon: ThreadedDaemon, tmp_path: Path) -> None:
    with blocking.connect(tmp_path) as node, node.group("g") as group:
        group.next(timeout=60)
        daemon.wait(FakeDaemon.die)
        with pytest.raises(ConnectionLost):
            group.next(timeout=60)
        with pytest.raises(ConnectionLost):
            group.send(b"late")
        with pytest.raises(ConnectionLost):
            node.admin.status()


def test_reconnect_delivers_gap_then_view(
    daemon: ThreadedDaemon, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    retries = record_retries(monkeypatch)
    with blocking.connect(tmp_path, reconnect=True) as node, node.group("g") as group:
        group.next(timeout=60)
        daemon.wait(FakeDaemon.die)
        with ThreadPoolExecutor(1) as threads:
            waiting = threads.submit(group.next)
            block_until(lambda: len(retries) > 1)
            daemon.wait(FakeDaemon.start)
            assert waiting.result(timeout=60) == Gap()
        assert isinstance(group.next(timeout=60), View)
        group.send(b"again")
        assert messages(group, 1) == [b"again"]
        assert node.admin.status()["node_id"] == 1


def test_connect_without_daemon_raises_connection_lost(tmp_path: Path) -> None:
    with pytest.raises(ConnectionLost), blocking.connect(tmp_path):
        pass


def test_join_retries_busy_daemon_and_times_out_on_silent_one(
    daemon: ThreadedDaemon, tmp_path: Path
) -> None:
    def busy(fake: FakeDaemon) -> None:
        fake.busy_hellos, fake.busy = 2, 2

    daemon.run(busy)
    with blocking.connect(tmp_path) as node:
        with node.group("g"):
            pass

        def silent(fake: FakeDaemon) -> None:
            fake._announce_join = lambda client: None  # type: ignore[method-assign]  # suppress the view

        daemon.run(silent)
        node._node._timeout = 0.01
        with pytest.raises(ClusterError) as caught:
            node.group("g").join()
        assert caught.value.code is CsError.TIMEOUT


def test_send_times_out_if_events_are_never_read(
    daemon: ThreadedDaemon, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    for module in ("engine.client.core", "engine.client.sync.backend"):
        monkeypatch.setattr(f"unisono.{module}.CLIENT_UNREAD_SECONDS_MAX", 0.01)

    def limit(fake: FakeDaemon) -> None:
        fake.echo_limit = 1_000_000

    daemon.run(limit)
    with blocking.connect(tmp_path) as node, node.group("g") as group:
        with pytest.raises(ClusterError, match="receive buffer is full") as caught:
            group.send_many([bytes(100_000)] * 300)
        assert caught.value.code is CsError.TIMEOUT
        assert group._connection is not None
        assert group._connection.core.state is State.JOINED, "the timeout ended the connection"
        group.close()


def joined_pair() -> tuple[StreamConnection, socket.socket]:
    """Return a joined connection and the daemon's end of its socket."""
    client_socket, peer = socket.socketpair()
    client_socket.setblocking(False)
    client_socket.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 8_192)
    connection = StreamConnection(client_socket)
    core = connection.core
    peer.sendall(stream_protocol.encode_welcome(1, 100, RING))
    connection.wait_for_change(core.version, None)
    connection.run_locked(lambda: core.join(b"g", rings=False))
    connection.flush()
    assert peer.recv(4096) == stream_protocol.encode_join(b"g")
    peer.sendall(stream_protocol.encode_view([ME], [ME], []))
    connection.wait_for_change(core.version, None)
    assert isinstance(core.take(), View)
    return connection, peer


def test_partial_reads_and_writes_preserve_messages() -> None:
    connection, peer = joined_pair()
    core = connection.core
    messages = [b"%d" % number + bytes(30_000 * (number % 4)) for number in range(40)]
    with peer, ThreadPoolExecutor(1) as pool:

        def echo() -> list[bytes]:
            """Read all messages in small chunks, then send them back in small chunks."""
            stream, received = b"", list[bytes]()
            while len(received) < len(messages):
                stream += peer.recv(5_555)
                frames, used = stream_protocol.split_frames(memoryview(stream))
                for frame in frames:
                    sent = stream_protocol.decode_to_daemon(frame)
                    assert isinstance(sent, stream_protocol.Send)
                    received += decode_batch(bytes(sent.batch))
                stream = stream[used:]
            echoed = memoryview(
                b"".join(
                    stream_protocol.encode_batch_frame(2, 9, encode_batch([one]))
                    for one in received
                )
            )
            for start in range(0, len(echoed), 6_666):
                peer.sendall(echoed[start : start + 6_666])
            return received

        echoing = pool.submit(echo)
        start = 0
        while start < len(messages):
            start = connection.add_many(messages, start, False)
            connection.flush()
        seen: list[bytes] = []
        while len(seen) < len(messages):
            version = core.version
            item = core.take()
            if isinstance(item, Batch):
                seen += item.payloads
            else:
                connection.wait_for_change(version, time.monotonic() + 60)
        assert echoing.result(60) == messages == seen
        connection.close()


def test_failed_write_still_delivers_earlier_events() -> None:
    connection, peer = joined_pair()
    for number in range(50):
        peer.sendall(
            stream_protocol.encode_batch_frame(2, 9, encode_batch([b"%d" % number, b"second"]))
        )
    peer.close()
    connection.add(b"late", False)
    with pytest.raises(ConnectionLost):
        connection.flush()
    received = []
    while isinstance(item := connection.core.take(), Batch):
        received.append(item.payloads[0])
    assert received == [b"%d" % number for number in range(50)]
    connection.close()


def test_commit_added_after_disconnect_is_settled() -> None:
    """One thread detects the disconnect between another's `add` and `watch`."""
    connection, peer = joined_pair()
    with peer:
        connection.core.fail("broken pipe")
        commit = connection.core.commits.watch(1)
        settling = threading.Thread(target=connection.wait_for_commit, args=(commit,), daemon=True)
        settling.start()
        settling.join(60)
        assert not settling.is_alive()
        assert commit.uncertainty


def test_disconnect_during_delivery_settles_all_commits() -> None:
    commits = CommitTracker()
    first, second = commits.watch(1), commits.watch(2)
    first.on_settled = partial(commits.fail, "broken pipe")  # as another thread could
    commits.settle(1, "")
    assert (first.uncertainty, second.uncertainty) == ("", "broken pipe")
