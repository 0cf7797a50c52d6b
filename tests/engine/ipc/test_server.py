"""Tests of the libqb server with well-behaved, stalled, broken and hostile clients."""

import os
import re
import resource
import signal
import socket
import stat
import struct
import subprocess
import sys
import threading
import time
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

import pytest

from tests.engine.ipc.peers import ServerProcess, do_handshake, receive_reply, run_server
from tests.support.cases import in_one_test
from unisono._base.errors import ClusterError, ConnectionLost, CsError, UsageError
from unisono._base.ids import Credentials, Pid
from unisono._os.linux.endpoint import (
    Endpoint,
    abstract_address,
    datagram_socket,
    instance_endpoint,
)
from unisono._os.linux.endpoint_server import listen_at, make_instance_directory, unlink_endpoint
from unisono.engine.client.qb_client import QbClient, ShmClient, connect
from unisono.engine.ipc.directory import ConnectionDirectory, sweep
from unisono.engine.ipc.shm_ring import open_ring
from unisono.engine.limits import UNAUTHORIZED_HANDSHAKES_MAX
from unisono.engine.wire.ipc import cpg, qb

ROOT = Path(__file__).parents[3]
KINDS = ["shm", "socket"]
SECONDS_MAX = 40.0
NOBODY = 65_534


@pytest.fixture(params=KINDS)
def server_process(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[ServerProcess]:
    with run_server(tmp_path, request.param) as server:
        yield server


@pytest.fixture
def shm(tmp_path: Path) -> Iterator[ServerProcess]:
    with run_server(tmp_path, "shm") as server:
        yield server


def event(client: QbClient) -> memoryview:
    """Wait for the client's next event and return it."""
    end = time.monotonic() + SECONDS_MAX
    while (message := client.read_event()) is None:
        assert time.monotonic() < end
        time.sleep(0.0005)
    return memoryview(message)


def join(client: QbClient, name: bytes = b"g") -> None:
    reply = client.call(cpg.encode_join(name, os.getpid()))
    assert qb.decode_status(memoryview(reply)) == CsError.OK
    assert cpg.decode_confchg(event(client)).joined[0].pid == os.getpid()


def serves_clients(server_process: ServerProcess) -> bool:
    """Return True if a well-behaved client can call, join, send and receive."""
    with server_process.connect() as client:
        reply = client.call(cpg.encode_local_get())
        assert cpg.decode_local_get_reply(memoryview(reply)) == (CsError.OK, 7)
        join(client, b"works")
        client.send_request([cpg.mcast_header(5), b"hello"])
        return bytes(cpg.decode_deliver(event(client)).payload) == b"hello"


# -- well-behaved clients --------------------------------------------------------------------------


def test_multicasts_are_delivered_in_order(server_process: ServerProcess) -> None:
    with server_process.connect() as client:
        join(client)
        messages = [bytes([n % 256]) * (n * 37 % 5_000) for n in range(600)]
        returned = 0
        for message in messages:
            while not client.try_send([cpg.mcast_header(len(message)), message]):
                assert bytes(cpg.decode_deliver(event(client)).payload) == messages[returned]
                returned += 1
        while returned < len(messages):
            assert bytes(cpg.decode_deliver(event(client)).payload) == messages[returned]
            returned += 1
        assert client.read_event() is None


def test_largest_message_is_delivered(server_process: ServerProcess) -> None:
    with server_process.connect() as client:
        join(client)
        payload = os.urandom((1 << 20) - 1_024)
        for _ in range(4):
            while not client.try_send([cpg.mcast_header(len(payload)), payload]):
                time.sleep(0.001)
            assert cpg.decode_deliver(event(client)).payload == payload


def test_oversized_request_raises_usage_error(server_process: ServerProcess) -> None:
    with server_process.connect() as client:
        assert client.message_bytes_max == 1 << 20
        with pytest.raises(UsageError):
            client.send_request([bytes((1 << 20) + 1)])


@pytest.mark.parametrize("kind", KINDS)
def test_slow_reader_loses_nothing(tmp_path: Path, kind: str) -> None:
    """The backlog exceeds what a ring or socket holds, so the server must queue and retry."""
    with (
        run_server(tmp_path, kind) as server_process,
        server_process.connect() as slow,
        server_process.connect() as sender,
    ):
        join(slow)
        join(sender)
        payload = os.urandom(50_000)
        event(slow)
        for _ in range(50):
            while not sender.try_send([cpg.mcast_header(len(payload)), payload]):
                time.sleep(0.001)
            assert cpg.decode_deliver(event(sender)).payload == payload
        for _ in range(50):
            assert cpg.decode_deliver(event(slow)).payload == payload


@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.long
def test_client_that_never_reads_is_dropped(tmp_path: Path, kind: str) -> None:
    with run_server(tmp_path, kind) as server_process:
        dead, sender = server_process.connect(), server_process.connect()
        join(dead)
        join(sender)
        payload = bytes(1_000_000)
        deadline = time.monotonic() + SECONDS_MAX
        while len(server_process.directories()) == 2:
            assert time.monotonic() < deadline
            sender.try_send([cpg.mcast_header(len(payload)), payload])
            while sender.read_event() is not None:
                continue
        with pytest.raises(ConnectionLost):
            dead.call(cpg.encode_local_get())
        dead.close()
        sender.close()
        assert serves_clients(server_process)
    assert server_process.report["log_events"]["CLIENT_TOO_SLOW"] == 1


@pytest.mark.parametrize("kind", KINDS)
def test_pause_sets_flow_control_until_resumed(tmp_path: Path, kind: str) -> None:
    with (
        run_server(tmp_path, kind, "--pause-every", "10") as server_process,
        server_process.connect() as client,
    ):
        join(client)
        server_process.process.send_signal(signal.SIGUSR1)
        deadline = time.monotonic() + SECONDS_MAX
        while client.flow_control != 2:
            assert time.monotonic() < deadline
            time.sleep(0.001)
        server_process.process.send_signal(signal.SIGUSR2)
        for number in range(35):  # the server pauses itself after every tenth message
            payload = number.to_bytes(4, "little")
            while not client.try_send([cpg.mcast_header(4), payload]):
                time.sleep(0.001)
            assert bytes(cpg.decode_deliver(event(client)).payload) == payload
        reply = client.call(cpg.encode_local_get())
        assert qb.decode_status(memoryview(reply)) == CsError.OK
        assert client.flow_control == 0


def test_requests_announced_twice_are_served_once(tmp_path: Path) -> None:
    """Stale data from the previous lap of the ring must not be mistaken for a request."""
    with run_server(tmp_path, "shm") as server_process, server_process.connect() as client:
        assert isinstance(client, ShmClient)
        join(client)
        payload = bytes(client._rings[0].word_size * 4 // 8 - 200)
        for number in range(40):
            message = number.to_bytes(4, "little") + payload
            while not client.try_send([cpg.mcast_header(len(message)), message]):
                time.sleep(0.001)
            client._stream.send(b"xx")
            assert bytes(cpg.decode_deliver(event(client)).payload) == message
        assert client.call(cpg.encode_local_get())
        assert client.read_event() is None
    assert server_process.report["log_events"]["CLIENT_MISCOUNTED"] > 0


def test_disconnect_request_closes_the_connection(server_process: ServerProcess) -> None:
    client = server_process.connect()
    client.send_request([qb.encode_request(qb.DISCONNECT)])
    with pytest.raises(ConnectionLost):
        client.read_reply(SECONDS_MAX)
    assert client.closed
    client.close()
    server_process.await_directories(0)


@pytest.mark.parametrize("kind", KINDS)
def test_killed_server_is_detected_and_its_files_are_swept(tmp_path: Path, kind: str) -> None:
    with run_server(tmp_path, kind, survives=False) as server_process:
        client = server_process.connect()
        other = server_process.connect()
        server_process.process.send_signal(signal.SIGSTOP)
        killer = threading.Timer(0.01, server_process.process.kill)
        killer.start()
        with pytest.raises(ConnectionLost):
            client.call(cpg.encode_local_get())
        killer.join()
        assert client.closed
        with pytest.raises(ConnectionLost):
            event(other)
        left = server_process.directories()
        client.close()
        other.close()
    with run_server(tmp_path, kind) as successor:
        assert serves_clients(successor)
    assert not [name for name in left if Path("/dev/shm", name).exists()]


def test_sweep_removes_only_directories_of_dead_daemons(tmp_path: Path) -> None:
    """Foreign names, live owners, other namespaces, foreign files and symlinks are all kept."""
    credentials = Credentials(Pid(1), os.geteuid(), os.getegid())
    alive = ConnectionDirectory(credentials, 3)
    name = Path(alive.path).name
    keep = [
        name,
        "qb-999999999-1-2-AbCdEf",
        name.replace(f"qb-{os.getpid()}-", "qb-999999999-").replace("unisono.", "unisono.9"),
        "unrelated",
    ]
    gone = name.replace(f"qb-{os.getpid()}-", "qb-999999999-")
    reused_pid = re.sub(r"\.[0-9a-f]+(\.[0-9a-f]{8})$", r".1\1", name)
    for entry in [*keep, gone, reused_pid]:
        (tmp_path / entry).mkdir()
        (tmp_path / entry / "qb-request-cpg-data").touch()
    link = gone[:-1] + ("0" if gone[-1] != "0" else "1")
    (tmp_path / link).symlink_to(tmp_path / "unrelated")
    occupied = gone[:-2] + "zz".replace("z", "f") if not gone.endswith("ff") else gone[:-2] + "ee"
    (tmp_path / occupied).mkdir()
    (tmp_path / occupied / "not-ours").touch()
    alive.remove()
    assert sorted(sweep(str(tmp_path))) == sorted([gone, reused_pid])
    left = {entry.name for entry in tmp_path.iterdir()}
    assert left == {*keep, link, occupied}
    assert (tmp_path / "unrelated" / "qb-request-cpg-data").exists()


# -- stalled and vanished clients ------------------------------------------------------------------


def test_handshake_aborted_at_any_byte_leaks_nothing(server_process: ServerProcess) -> None:
    request = qb.encode_connect_request(1 << 20)
    before = server_process.descriptors()
    for length in range(len(request) + 1):
        with server_process.stream() as stream:
            stream.sendall(request[:length])
            if length % 2:
                stream.shutdown(socket.SHUT_WR)
    assert serves_clients(server_process)
    server_process.await_directories(0)
    server_process.await_descriptors(before)


def test_handshake_sent_byte_by_byte_succeeds(shm: ServerProcess) -> None:
    with shm.stream() as stream:
        for byte in qb.encode_connect_request(1 << 20):
            stream.sendall(bytes([byte]))
        assert receive_reply(stream).error == 0


def test_stalled_handshake_times_out(tmp_path: Path) -> None:
    with run_server(tmp_path, "shm", "--handshake-seconds", "0.02") as server_process:
        before = server_process.descriptors()
        with server_process.stream() as stream, suppress(ConnectionError):  # closed sooner
            stream.sendall(b"\xff\xff")
            stream.settimeout(SECONDS_MAX)
            assert stream.recv(1) == b""
        server_process.await_descriptors(before)


@in_one_test(
    "request_bytes",
    [bytes(24), struct.pack("<i4xi4xI4x", -1, 25, 4_096), struct.pack("<i4xi4xI4x", 2, 24, 4_096)],
)
def test_invalid_connect_request_closes_the_socket(
    shm: ServerProcess, request_bytes: bytes
) -> None:
    with shm.stream() as stream:
        stream.sendall(request_bytes)
        assert stream.recv(1) == b""
    assert serves_clients(shm)


@in_one_test(("requested_size", "agreed"), [(0, 12_328), (500_000, 500_000), (0xFFFFFFFF, 1 << 20)])
def test_requested_message_size_is_clamped(
    server_process: ServerProcess, requested_size: int, agreed: int
) -> None:
    with server_process.stream() as stream:
        assert do_handshake(stream, requested_size).message_bytes_max == agreed


def test_disconnect_after_handshake_leaks_nothing(server_process: ServerProcess) -> None:
    before = server_process.descriptors()
    for _ in range(10):
        with server_process.stream() as stream:
            stream.sendall(qb.encode_connect_request(1 << 20))
    for _ in range(10):
        with server_process.stream() as stream:
            assert do_handshake(stream).error == 0
    server_process.await_directories(0)
    server_process.await_descriptors(before)


@pytest.mark.long
def test_disconnect_during_a_request_leaks_nothing(shm: ServerProcess) -> None:
    """The chunk is truncated at every byte, with and without its wake-up byte."""
    before = shm.descriptors()
    message = cpg.encode_local_get()
    chunk = struct.pack("<II", len(message), 0xA1A1A1A1) + message
    for length in range(len(chunk) + 1):
        for announce in (b"", b"\0"):
            with shm.stream() as stream:
                reply = do_handshake(stream)
                ring = open_ring(reply.request.decode(), reply.message_bytes_max)
                os.pwrite(ring.data_fd, chunk[:length], 0)
                stream.sendall(announce)
                ring.close()
    assert serves_clients(shm)
    shm.await_directories(0)
    shm.await_descriptors(before)


def test_disconnect_with_queued_output_leaks_nothing(server_process: ServerProcess) -> None:
    before = server_process.descriptors()
    dead, sender = server_process.connect(), server_process.connect()
    join(dead)
    join(sender)
    payload = bytes(500_000)
    for _ in range(8):
        while not sender.try_send([cpg.mcast_header(len(payload)), payload]):
            time.sleep(0.001)
        event(sender)
    dead.close()
    join_left = cpg.decode_confchg(event(sender))
    assert join_left.left[0].reason == cpg.Reason.PROCDOWN
    sender.close()
    server_process.await_directories(0)
    server_process.await_descriptors(before)


# -- limits ---------------------------------------------------------------------------------------


@pytest.mark.parametrize(("kind", "per_client"), [("shm", 9), ("socket", 6)])
def test_user_over_its_limit_is_refused_until_a_client_leaves(
    tmp_path: Path, kind: str, per_client: int
) -> None:
    """A user may hold as many descriptors as remain free for the others."""
    with run_server(tmp_path, kind, "--descriptors", str(2 * 3 * per_client + 2)) as server_process:
        before = server_process.descriptors()
        clients = [server_process.connect() for _ in range(3)]
        server_process.await_descriptors(
            before + 3 * (per_client - 1) + 1
        )  # the three clients share one pidfd
        with pytest.raises(ClusterError) as refused:
            server_process.connect()
        assert refused.value.code is CsError.LIBRARY
        clients.pop().close()
        server_process.await_directories(2)
        clients.append(server_process.connect())
        for client in clients:
            client.close()


def test_stalled_handshakes_do_not_block_other_clients(shm: ServerProcess) -> None:
    silent = [shm.stream() for _ in range(300)]
    assert serves_clients(shm)
    for stream in silent:
        stream.close()


@pytest.mark.parametrize("kind", KINDS)
def test_descriptor_exhaustion_during_connect_leaks_nothing(tmp_path: Path, kind: str) -> None:
    with run_server(tmp_path, kind) as server_process:
        before = server_process.descriptors()
        outcomes = []
        for spare in range(1, 12):
            resource.prlimit(
                server_process.process.pid, resource.RLIMIT_NOFILE, (before + spare, 4_096)
            )
            try:
                server_process.connect().close()
                outcomes.append(CsError.OK)
            except ClusterError as refused:
                outcomes.append(refused.code)
            server_process.await_directories(0)
            server_process.await_descriptors(before)
        assert outcomes[0] is CsError.LIBRARY
        assert outcomes[-1] is CsError.OK


def test_server_recovers_from_descriptor_exhaustion(shm: ServerProcess) -> None:
    limit = (shm.descriptors() + 3, 4_096)
    resource.prlimit(shm.process.pid, resource.RLIMIT_NOFILE, limit)
    waiting = [shm.stream() for _ in range(20)]
    shm.await_descriptors(limit[0])
    for stream in waiting:
        stream.close()
    resource.prlimit(shm.process.pid, resource.RLIMIT_NOFILE, (4_096, 4_096))
    assert serves_clients(shm)


# -- invalid requests ------------------------------------------------------------------------------


@in_one_test(
    "message",
    [
        b"",
        bytes(15),
        struct.pack("<i4xi4x", 4, 17),
        struct.pack("<i4xi4x", 4, 15),
        struct.pack("<i4xi4x", 4, -1),
        struct.pack("<i4xi4x", 4, 0x7FFFFFFF),
        cpg.encode_mcast(b"hello")[:30],
    ],
)
def test_invalid_request_header_drops_only_that_client(
    server_process: ServerProcess, message: bytes
) -> None:
    with server_process.connect() as good, server_process.connect() as bad:
        join(good)
        bad.try_send([message])
        with pytest.raises(ConnectionLost):
            bad.read_reply(SECONDS_MAX)
        assert good.call(cpg.encode_local_get())
    assert serves_clients(server_process)


def test_trailing_bytes_after_a_request_are_ignored(server_process: ServerProcess) -> None:
    with server_process.connect() as client:
        assert client.call(cpg.encode_local_get() + b"trailing")


def test_unknown_request_id_returns_invalid_param(shm: ServerProcess) -> None:
    with shm.connect() as client:
        for ident in (13, 99, -1, -2, -77):
            reply = memoryview(client.call(qb.encode_request(ident)))
            assert qb.decode_status(reply) == CsError.INVALID_PARAM


# -- corruption ------------------------------------------------------------------------------------


def send_until_dropped(server_process: ServerProcess) -> None:
    with suppress(ConnectionLost), server_process.connect() as client:
        while True:
            client.try_send([cpg.encode_mcast(bytes(3_000))])
            client.read_event()


@pytest.mark.long
def test_corrupt_rings_drop_only_their_own_clients(tmp_path: Path) -> None:
    with run_server(tmp_path, "shm", "--corrupt") as server_process:
        before = server_process.descriptors()
        with server_process.connect() as good:
            join(good, b"good")
            for number in range(100):
                send_until_dropped(server_process)
                good.send_request([cpg.mcast_header(4), number.to_bytes(4, "little")])
                delivered = cpg.decode_deliver(event(good))
                assert bytes(delivered.payload) == number.to_bytes(4, "little")
        server_process.await_directories(0)
        server_process.await_descriptors(before)


def test_directory_removal_does_not_follow_a_substituted_symlink(tmp_path: Path) -> None:
    """The client owns the directory and can therefore replace it."""
    victim = tmp_path / "victim"
    victim.mkdir()
    (victim / "qb-request-cpg-data").touch()
    credentials = Credentials(Pid(os.getpid()), os.getuid(), os.getgid())
    directory = ConnectionDirectory(credentials, 3)
    path = Path(directory.path)
    moved = path.with_name(f"{path.name}-aside")
    path.rename(moved)
    (moved / "qb-request-cpg-data").touch()
    path.symlink_to(victim)
    directory.remove()
    assert list(moved.iterdir()) == []
    assert (victim / "qb-request-cpg-data").exists()
    path.unlink()
    moved.rmdir()


@pytest.mark.parametrize("kind", KINDS)
def test_connection_files_are_private_to_the_client(tmp_path: Path, kind: str) -> None:
    with run_server(tmp_path, kind) as server_process, server_process.stream() as stream:
        reply = do_handshake(stream)
        directory = Path(reply.request.decode()).parent
        assert stat.S_IMODE(directory.stat().st_mode) == 0o700
        files = list(directory.iterdir())
        assert len(files) == (6 if kind == "shm" else 1)
        assert {stat.S_IMODE(file.stat().st_mode) for file in files} == {0o600}
        assert stat.S_IMODE((tmp_path / "cpg").stat().st_mode) == 0o666


def test_only_the_daemon_can_send_to_client_sockets(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """There must be no window between bind and connect in which replies could be forged."""
    tried = []

    class Named(socket.socket):
        def bind(self, address: object) -> None:
            super().bind(address)  # type: ignore[arg-type]  # passed through unchanged
            with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as other:
                tried.append(address)
                with pytest.raises(PermissionError):
                    other.sendto(b"forged", self.getsockname())

    def named(bytes_max: int) -> socket.socket:
        return Named(fileno=datagram_socket(bytes_max).detach())

    monkeypatch.setattr("unisono.engine.client.qb_client.datagram_socket", named)
    with run_server(tmp_path, "socket") as server_process:
        assert serves_clients(server_process)
    assert len(tried) == 2


@pytest.mark.root
@pytest.mark.parametrize("kind", KINDS)
def test_admitted_user_owns_its_connection_files(tmp_path: Path, kind: str) -> None:
    tmp_path.chmod(0o755)
    for parent in tmp_path.parents:
        if parent.name.startswith("pytest-"):
            parent.chmod(0o755)
    with run_server(tmp_path, kind, "--admit", str(NOBODY)) as server_process:
        with server_process.connect() as root_client:
            join(root_client)
            script = (
                "c = connect(Endpoint('cpg', Path(sys.argv[1])));"
                "d = [n for n in os.listdir('/dev/shm') if f'-{os.getpid()}-' in n][0];"
                "assert os.stat('/dev/shm/' + d).st_uid == os.getuid();"
                "c.call(cpg.encode_join(b'x', os.getpid())); event(c);"
                "c.send_request([cpg.encode_mcast(b'hi')]);"
                "assert bytes(cpg.decode_deliver(event(c)).payload) == b'hi'; c.close()"
            )
            as_nobody(script, str(tmp_path / "cpg"))
        as_nobody("probe_refused(sys.argv[1])", str(tmp_path / "cpg"), uid=NOBODY - 1)
    assert server_process.report["log_events"]["CLIENT_REFUSED"] == 1


@pytest.mark.root
@pytest.mark.parametrize("kind", KINDS)
def test_refused_users_hold_few_descriptors(tmp_path: Path, kind: str) -> None:
    tmp_path.chmod(0o755)
    for parent in tmp_path.parents:
        if parent.name.startswith("pytest-"):
            parent.chmod(0o755)
    with run_server(tmp_path, kind, "--descriptors", "30") as server_process:
        before = server_process.descriptors()
        script = (
            "import os, sys; from tests.engine.ipc.test_server import *;"
            "held = [socket.socket(socket.AF_UNIX) for _ in range(200)];"
            "[each.connect(sys.argv[1]) for each in held];"
            "print('connected', flush=True); sys.stdin.read()"
        )
        command = ["setpriv", f"--reuid={NOBODY}", f"--regid={NOBODY}", "--clear-groups"]
        with subprocess.Popen(
            [*command, sys.executable, "-c", script, str(tmp_path / "cpg")],
            stdin=subprocess.PIPE, stdout=subprocess.PIPE,
        ) as silent:  # fmt: skip
            assert silent.stdout is not None
            assert silent.stdout.readline() == b"connected\n"
            assert serves_clients(server_process)
            server_process.await_descriptors(before + UNAUTHORIZED_HANDSHAKES_MAX)
            silent.communicate()
    assert server_process.report["log_events"]["CLIENT_REFUSED"] == 200


def probe_refused(path: str) -> None:
    """Check that connecting is refused. Run this as a user who is not admitted."""
    with pytest.raises(ClusterError) as refused:
        connect(Endpoint("cpg", Path(path)))
    assert refused.value.code is CsError.ACCESS


@pytest.mark.root
def test_datagram_from_another_user_is_ignored(tmp_path: Path) -> None:
    with run_server(tmp_path, "socket") as server_process:
        with server_process.stream() as stream:
            base = do_handshake(stream).response.decode()
            script = (
                "s = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM);"
                "s.connect(abstract_address(sys.argv[1] + '-request'));"
                "s.send(cpg.encode_local_get())"
            )
            as_nobody(script, base)
            assert serves_clients(server_process)
    assert server_process.report["log_events"]["CLIENT_FOREIGN_DATAGRAM"] == 1


def as_nobody(script: str, *arguments: str, uid: int = NOBODY) -> None:
    """Run a script as another user, with this module's names in scope.

    Privileges are dropped after the imports, because that user may be unable to read the source
    tree or the interpreter's files.
    """
    become = (
        f"os.setgroups([]); os.setresgid({uid}, {uid}, {uid}); os.setresuid({uid}, {uid}, {uid})"
    )
    code = f"import os, sys; from {__name__} import *; {become}; {script}"
    done = subprocess.run(
        [sys.executable, "-c", code, *arguments],
        capture_output=True,
        text=True,
        timeout=SECONDS_MAX,
        cwd=ROOT,
    )
    assert done.returncode == 0, done.stderr


# -- endpoints ------------------------------------------------------------------------------------


def test_listen_refuses_a_socket_in_use(shm: ServerProcess) -> None:
    with pytest.raises(OSError, match="another daemon is listening"):
        listen_at(instance_endpoint(shm.instance, "cpg"))
    assert serves_clients(shm)


def test_listen_replaces_a_stale_socket(tmp_path: Path) -> None:
    endpoint = instance_endpoint(tmp_path, "cpg")
    listen_at(endpoint).close()
    assert endpoint.path is not None
    assert endpoint.path.exists()
    listen_at(endpoint).close()
    unlink_endpoint(endpoint)
    assert not endpoint.path.exists()


def test_listen_does_not_replace_a_regular_file(tmp_path: Path) -> None:
    (tmp_path / "cpg").write_text("precious")
    with pytest.raises(OSError, match="not a socket"):
        listen_at(instance_endpoint(tmp_path, "cpg"))
    assert (tmp_path / "cpg").read_text() == "precious"


def test_unsafe_instance_directory_is_refused(tmp_path: Path) -> None:
    make_instance_directory(tmp_path / "new")
    assert stat.S_IMODE((tmp_path / "new").stat().st_mode) & 0o022 == 0
    (tmp_path / "open").mkdir()
    (tmp_path / "open").chmod(0o777)
    with pytest.raises(PermissionError):
        make_instance_directory(tmp_path / "open")
    (tmp_path / "link").symlink_to(tmp_path / "new")
    with pytest.raises(NotADirectoryError):
        make_instance_directory(tmp_path / "link")


def test_abstract_address_is_padded_to_108_bytes() -> None:
    assert abstract_address("cpg") == b"\0cpg" + bytes(104)
    with pytest.raises(OSError, match="name"):
        abstract_address("x" * 108)


def test_connect_without_a_server_raises_connection_lost(tmp_path: Path) -> None:
    with pytest.raises(ConnectionLost):
        connect(instance_endpoint(tmp_path, "cpg"))
