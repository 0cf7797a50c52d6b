"""Tests that the agent accepts only an authenticated response to its own request."""

import socket
import subprocess
import sys
import threading
from contextlib import ExitStack
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest

from tests.fencing.agent.clock import AgentClock
from tests.fencing.agent.conftest import Run, xvm
from tests.fencing.agent.daemon import reserve_port
from tests.fencing.agent.host import (
    HANG_SECONDS,
    KEY,
    MulticastHost,
    authenticate,
    receive,
    running,
    serve_tcp,
)
from tests.support.cases import in_one_test
from unisono.fencing.agent import multicast, transports
from unisono.fencing.agent.exchange import Exchange
from unisono.fencing.agent.main import main
from unisono.fencing.agent.multicast import TIMED_OUT, addresses_of
from unisono.fencing.agent.options import Options
from unisono.fencing.wire import protocol as fv

DONE = bytes((fv.SUCCESS,))
CLOSED = "the host closed the connection before sending a complete response"
HINT = "Run `unisono fence check` to diagnose the problem\n"


def test_consecutive_requests_use_different_callback_ports(run: Run, host: MulticastHost) -> None:
    for _ in range(5):
        with running(lambda: host.serve(DONE)):
            assert run(*xvm(host, "-o", "off", "-n", "vm"))[0] == 0
    assert len({request.port for request in host.requests}) == 5
    assert all(49_152 <= request.port <= 65_535 for request in host.requests)


def test_late_response_cannot_reach_next_request(run: Run, host: MulticastHost) -> None:
    ports = "--callback-port=61000-65535"  # above the kernel's ephemeral range
    run(*xvm(host, ports, "-o", "status", "-n", "a", "-t", "1"))
    first = host.receive_request()

    def serve() -> None:
        second = host.receive_request()
        assert (first.domain, second.domain) == ("a", "b")
        with pytest.raises(ConnectionRefusedError):  # the late callback for "a"
            socket.create_connection(("127.0.0.1", first.port))
        with host.call_back() as connection:
            authenticate(connection)
            connection.sendall(bytes((fv.STATUS_OFF,)))

    with running(serve):
        assert run(*xvm(host, ports, "-o", "status", "-n", "b")) == (2, "Status: OFF\n", "")


def test_silent_or_unauthenticated_peers_do_not_block_host(run: Run, host: MulticastHost) -> None:
    def serve() -> None:
        host.receive_request()
        with host.call_back(), host.call_back() as impostor, host.call_back() as disconnected:
            disconnected.close()
            receive(impostor, fv.BLOCK_BYTES)
            impostor.sendall(bytes(fv.BLOCK_BYTES) + DONE)
            assert impostor.recv(1) == b""
            with host.call_back() as connection:
                assert authenticate(connection)
                connection.sendall(bytes((fv.DENIED,)))

    with running(serve):
        assert run(*xvm(host, "-o", "off", "-n", "vm")) == (3, "", "Permission denied\n")


def test_exception_in_one_callback_does_not_block_host(
    run: Run, host: MulticastHost, monkeypatch: pytest.MonkeyPatch
) -> None:
    def serve() -> None:
        host.receive_request()
        with monkeypatch.context() as patch, host.call_back() as broken:
            patch.setattr(Exchange, "receive", Mock(side_effect=KeyError))
            assert not authenticate(broken)
        with host.call_back() as connection:
            assert authenticate(connection)
            connection.sendall(bytes((fv.DENIED,)))

    with running(serve):
        assert run(*xvm(host, "-o", "off", "-n", "vm")) == (3, "", "Permission denied\n")


def test_oldest_pending_connection_is_evicted_at_limit(run: Run, host: MulticastHost) -> None:
    def serve() -> None:
        host.receive_request()
        with ExitStack() as stack:
            for _ in range(40):
                stack.enter_context(host.call_back())
            with host.call_back() as connection:
                assert authenticate(connection)
                connection.sendall(DONE)

    with running(serve):
        assert run(*xvm(host, "-o", "off", "-n", "vm"))[0] == 0


@pytest.mark.usefixtures("clock")
def test_evicting_a_readable_connection_does_not_affect_others(
    host: MulticastHost, monkeypatch: pytest.MonkeyPatch
) -> None:
    """One poll() reports a new connection and data on the connection that it evicts."""
    monkeypatch.setattr(multicast, "PENDING_CONNECTIONS_MAX", 1)
    options = Options()
    for name, value in (("interface", "lo"), ("ipport", str(host.port)), ("action", "status")):
        options.set(name, value)
    accepted, both_pending = threading.Event(), threading.Event()
    dropped = []

    def on_event(event: str, detail: str) -> None:
        if event == "called":  # hold the agent until both events are pending
            accepted.set()
            assert both_pending.wait(HANG_SECONDS)
        elif event == "dropped":
            dropped.append(detail)

    def serve() -> None:
        host.receive_request()
        with host.call_back() as first:
            assert accepted.wait(HANG_SECONDS)
            first.sendall(bytes(1))
            with host.call_back() as second:
                both_pending.set()
                assert authenticate(second)
                second.sendall(DONE)

    with running(serve):
        response = transports.send_request(options, transports.MULTICAST, KEY, on_event)
    assert response.result == fv.SUCCESS
    assert dropped == ["127.0.0.1: too many pending connections"]


def test_host_challenge_may_arrive_after_host_is_authenticated(
    run: Run, host: MulticastHost, monkeypatch: pytest.MonkeyPatch
) -> None:
    """`accept_callbacks` yields in mid-handshake, so its consumer must answer the challenge."""
    yielded = threading.Event()
    finish = transports._finish

    def notify_and_finish(*arguments: Any) -> transports.Response:
        yielded.set()
        return finish(*arguments)

    def serve() -> None:
        host.receive_request()
        with host.call_back() as connection:
            connection.sendall(fv.answer_challenge(2, KEY, receive(connection, fv.BLOCK_BYTES)))
            assert yielded.wait(HANG_SECONDS)
            challenge = bytes(fv.BLOCK_BYTES)
            connection.sendall(challenge)
            assert receive(connection, fv.BLOCK_BYTES) == fv.answer_challenge(2, KEY, challenge)
            connection.sendall(DONE)

    monkeypatch.setattr(transports, "_finish", notify_and_finish)
    with running(serve):
        assert run(*xvm(host, "-o", "off", "-n", "vm")) == (0, "", "")


def test_reflected_challenge_is_not_answered(run: Run, host: MulticastHost) -> None:
    replies = []

    def serve() -> None:
        host.receive_request()
        with host.call_back() as connection:
            challenge = receive(connection, fv.BLOCK_BYTES)
            connection.sendall(fv.answer_challenge(2, KEY, challenge) + challenge)
            replies.append(connection.recv(fv.BLOCK_BYTES))

    with running(serve):
        status, _, errors = run(*xvm(host, "-o", "off", "-n", "vm", "-t", "1"))
    assert (status, replies) == (1, [b""])
    assert errors == f"Invalid response to challenge\nOperation failed\n{HINT}"


def test_wrong_key_is_reported_after_timeout(run: Run, host: MulticastHost) -> None:
    with running(lambda: host.serve(DONE, key=b"another")):
        status, output, errors = run(*xvm(host, "-o", "off", "-n", "vm", "-t", "1"))
    assert (status, output) == (1, "")
    assert errors == f"Invalid response to challenge\nOperation failed\n{HINT}"


def test_request_is_retransmitted_with_fresh_nonce(run: Run, host: MulticastHost) -> None:
    status, _, errors = run(*xvm(host, "-o", "off", "-n", "vm", "-t", "7"))
    assert (status, errors) == (1, f"{TIMED_OUT}\nOperation failed\n{HINT}")
    received = [host.receive_request() for _ in range(4)]
    assert len({request.random for request in received}) == 4
    assert len({request.seqno for request in received}) == 1


def test_retransmissions_offer_multicast_port_unless_port_is_set(
    run: Run, host: MulticastHost
) -> None:
    run(*xvm(host, "-o", "off", "-n", "vm", "-t", "9"))
    ports = [host.receive_request().port for _ in range(5)]
    assert ports[0] != host.port
    assert ports == [ports[0], host.port, host.port, host.port, ports[0]]
    run(*xvm(host, "-o", "off", "-n", "vm", "-t", "3", "--callback-port", "20000-29999"))
    assert host.receive_request().port == host.receive_request().port != host.port


def test_first_callback_on_fallback_port_is_reset(
    run: Run, host: MulticastHost, clock: AgentClock
) -> None:
    """A backlogged host may be answering an earlier request that named the same port."""

    def serve_backlog() -> None:
        own_port = host.receive_request()
        assert host.receive_request().port == host.port
        with pytest.raises(ConnectionResetError), host.call_back() as connection:
            connection.recv(1)
        host.requests.append(own_port)
        with host.call_back() as connection:
            assert authenticate(connection)
            connection.sendall(DONE)

    clock.is_frozen = lambda: clock.timeouts > 0  # after the first retransmission
    with running(serve_backlog):
        assert run(*xvm(host, "-o", "off", "-n", "vm", "-r", "1"))[0] == 0


def test_response_is_accepted_after_retransmission_fails(
    run: Run, host: MulticastHost, clock: AgentClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    known, network_down = [addresses_of(socket.AF_INET)], threading.Event()

    def fake_addresses(_family: int) -> list[tuple[bytes, int]]:
        if known:
            return known.pop()
        network_down.set()
        return []

    def serve() -> None:
        host.receive_request()
        assert network_down.wait(HANG_SECONDS)
        with host.call_back() as connection:
            assert authenticate(connection)
            connection.sendall(DONE)

    monkeypatch.setattr(multicast, "addresses_of", fake_addresses)
    clock.is_frozen = network_down.is_set
    with running(serve):
        assert run(*xvm(host, "-r", "1", "-o", "off", "-n", "vm"))[0] == 0


def test_missing_result_exits_with_unknown_outcome(run: Run, host: MulticastHost) -> None:
    with running(lambda: host.serve(b"")):
        status, output, errors = run(*xvm(host, "-o", "off", "-n", "vm"))
    assert (status, output) == (255, "")
    assert errors == f"{CLOSED}\nUnknown response (-1)\n{HINT}"


def test_truncated_list_is_rejected(run: Run, host: MulticastHost) -> None:
    record = fv.encode_host("vm", "", 1)
    with running(lambda: host.serve(bytes((fv.HOST_LIST,)) + record)):
        status, output, _ = run(*xvm(host, "-o", "list"))
    assert (status, output) == (255, "")


def test_control_characters_in_vm_names_are_replaced(run: Run, host: MulticastHost) -> None:
    record = fv.encode_host("vm\n\x1b[2J", "1", 1)
    with running(lambda: host.serve(bytes((fv.HOST_LIST,)) + record + fv.HOSTS_END)):
        assert run(*xvm(host, "-o", "list"))[1] == f"{'vm??[2J':32} 1 on\n"


def test_hosts_option_rejects_other_addresses(run: Run, host: MulticastHost) -> None:
    def serve() -> None:
        host.receive_request()
        with host.call_back() as connection:
            assert connection.recv(1) == b""

    with running(serve):
        arguments = ("-o", "off", "-n", "vm", "-t", "1", "--hosts", "192.0.2.1,192.0.2.2", "-d")
        status, _, errors = run(*xvm(host, *arguments))
    assert status == 1
    assert "refused: 127.0.0.1\n" in errors


def test_fixed_callback_port_is_reused(run: Run, host: MulticastHost) -> None:
    with ExitStack() as stack:
        port = reserve_port(stack)
        arguments = xvm(host, "-o", "off", "-n", "vm", "--callback-port", str(port))
        with socket.create_server(("", port)):
            status, _, errors = run(*arguments, "-t", "1")
        assert status == 255
        assert f"port {port}: Address already in use" in errors
        for _ in range(3):
            with running(lambda: host.serve(DONE)):
                assert run(*arguments)[0] == 0
    assert {request.port for request in host.requests} == {port}


def test_missing_key_requires_insecure_option(
    run: Run, host: MulticastHost, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    missing = str(tmp_path / "missing")
    arguments = ("fence_xvm", "-I", "lo", "-p", str(host.port), "-o", "off", "-n", "vm")
    status, _, errors = run(*arguments, "-k", missing)
    assert status == 1
    assert "No such file" in errors
    monkeypatch.setattr("unisono.fencing.agent.options.KEY_FILE", missing)
    assert run(*arguments)[0] == 1
    assert run(*arguments, "-k", missing, "--insecure")[0] == 1  # an explicit key file must exist
    with running(lambda: host.serve(DONE, auth=0)):
        assert run(*arguments, "--insecure")[0] == 0
    assert [request.hash_type for request in host.requests] == [0]


def test_world_readable_key_produces_warning(run: Run, host: MulticastHost, key_file: str) -> None:
    Path(key_file).chmod(0o644)
    with running(lambda: host.serve(DONE)):
        status, _, errors = run(*xvm(host, "-o", "off", "-n", "vm"))
    assert (status, errors) == (
        0,
        f"{key_file} is accessible to other users: run chmod 0600 {key_file}\n",
    )


def test_delay_applies_only_to_power_actions(
    run: Run, host: MulticastHost, monkeypatch: pytest.MonkeyPatch
) -> None:
    delays: list[float] = []
    monkeypatch.setattr("time.sleep", delays.append)
    with running(lambda: host.serve(DONE)):
        assert run(*xvm(host, "-o", "status", "-n", "vm", "-w", "60"))[0] == 0
    with running(lambda: host.serve(DONE)):
        assert run(*xvm(host, "-o", "off", "-n", "vm", "-w", "1"))[0] == 0
    assert delays == [1]


def test_each_resolved_address_is_tried(run: Run, monkeypatch: pytest.MonkeyPatch) -> None:
    with socket.create_server(("127.0.0.1", 0)) as listener:
        addresses = ("127.0.0.1", 1), listener.getsockname()
        rows = [(socket.AF_INET, socket.SOCK_STREAM, 6, "", address) for address in addresses]
        monkeypatch.setattr("_socket.getaddrinfo", lambda *_: rows)

        def serve() -> None:
            serve_tcp(listener, DONE)

        with running(serve):
            response = run("fence_virt", "-T", "host", "-k", "key32", "-o", "off", "-n", "vm")
    assert response == (0, "", "")


def test_vsock_connects_to_given_context_id(run: Run, monkeypatch: pytest.MonkeyPatch) -> None:
    """Few kernels support vsock loopback, so a socket pair stands in for it."""
    ours, theirs = socket.socketpair()
    theirs.settimeout(HANG_SECONDS)
    vsock_calls = []

    class Vsock:
        def __init__(self, family: int, kind: int) -> None:
            vsock_calls.append((family, kind))

        def connect(self, target: tuple[int, int]) -> None:
            vsock_calls.append(target)

        def __getattr__(self, name: str) -> object:
            return getattr(ours, name)

    def serve() -> None:
        with theirs:
            data = receive(theirs, fv.REQUEST_BYTES)
            assert fv.is_signed(data, KEY, 2)
            assert authenticate(theirs)
            theirs.sendall(bytes((fv.STATUS_OFF,)))

    monkeypatch.setattr("_socket.socket", Vsock)
    with ours, running(serve):
        response = run("fence_virt", "-S3", "-k", "key32", "-o", "status", "-n", "vm")
    assert response == (2, "Status: OFF\n", "")
    assert vsock_calls == [(40, socket.SOCK_STREAM), (3, 1229)]


@in_one_test(
    ("arguments", "status", "text"),
    [
        (("-T", "127.0.0.1"), 1, "Unable to connect to fence_virtd host 127.0.0.1:1 Connection"),
        (("-A", "127.0.0.1"), 255, "Unable to connect to fence_virtd host 127.0.0.1:1 Connection"),
        (("-D", "/nowhere/tty"), 255, "Cannot open /nowhere/tty: No such file"),
        (("-D", "/dev/null"), 255, "Cannot use /dev/null as a serial port: Inappropriate"),
    ],
)
def test_unreachable_host_exits_like_fence_virt(
    run: Run, arguments: tuple[str, ...], status: int, text: str
) -> None:
    response = run("fence_virt", *arguments, "-k", "key32", "-p", "1", "-o", "off", "-n", "vm")
    assert response[:2] == (status, "")
    assert text in response[2]


def test_agent_imports_only_required_modules(host: MulticastHost, key_file: str) -> None:
    program = Path(sys.executable).with_name("unisono-fence-virt").read_text()
    arguments = xvm(host, "-o", "status", "-n", "vm", "-k", key_file)
    script = (
        f"import sys, os; before = set(sys.modules); sys.argv = {list(arguments)!r}\n"
        "os._exit = lambda status: print(status, *sorted(set(sys.modules) - before))\n"
        f"{program}"
    )
    with running(lambda: host.serve(DONE)):
        response = subprocess.run(
            [sys.executable, "-I", "-c", script], capture_output=True, text=True
        )
    assert response.stderr == ""
    state, status, *modules = response.stdout.removeprefix("Status: ").split()
    assert (state, status) == ("ON", "0")
    packages = {name.partition(".")[0] for name in modules}
    assert packages - sys.stdlib_module_names == {"lazy_loader", "psutil", "unisono"}
    assert not packages & {"argparse", "asyncio", "dataclasses", "logging", "ssl"}


def test_agent_reads_options_from_stdin(host: MulticastHost, key_file: str) -> None:
    program = Path(sys.executable).with_name("unisono-fence-virt")
    lines = f"# from a cluster\nagent=fence_xvm\nNodename=a\nkey_file={key_file}\nport=vm\n"
    lines += f"  action=off\ninterface=lo\nipport={host.port}\nunheard=of"
    with running(lambda: host.serve(DONE)):
        response = subprocess.run([program], input=lines, capture_output=True, text=True)
    assert (response.returncode, response.stdout) == (0, "")
    assert response.stderr == "Parse error: Ignoring unknown option 'unheard'\n"
    assert (host.requests[0].action, host.requests[0].domain) == (fv.OFF, "vm")


def test_missing_vm_name_is_an_error() -> None:
    assert main("fence_xvm", ["-o", "null"]) == 1
