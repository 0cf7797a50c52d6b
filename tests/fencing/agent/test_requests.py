"""Who may answer a request: the host that it went to, with the key, for this request only."""

import socket
import subprocess
import sys
import threading
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import pytest

from tests.fencing.agent.clock import AgentClock
from tests.fencing.agent.conftest import Run, xvm
from tests.fencing.agent.daemon import reserve_port
from tests.fencing.agent.host import (
    HANG_SECONDS,
    KEY,
    MulticastHost,
    prove,
    receive,
    running,
    serve_tcp,
)
from tests.support.cases import in_one_test
from unisono._fencing.agent import multicast, transports
from unisono._fencing.agent.main import main
from unisono._fencing.agent.multicast import TIMED_OUT
from unisono._fencing.agent.options import Options
from unisono._fencing.wire import protocol as fv
from unisono._linux.netlink import addresses_of

DONE = bytes((fv.SUCCESS,))
HINT = "`unisono fence check` finds out why\n"


def test_ports_when_requests_follow_each_other_then_none_is_used_again(
    run: Run, host: MulticastHost
) -> None:
    for _ in range(5):
        with running(lambda: host.serve(DONE)):
            assert run(*xvm(host, "-o", "off", "-n", "vm"))[0] == 0
    assert len({request.port for request in host.requests}) == 5
    assert all(49_152 <= request.port <= 65_535 for request in host.requests)


def test_answer_when_it_comes_after_the_next_request_then_does_not_count_for_that(
    run: Run, host: MulticastHost
) -> None:
    ports = "--callback-port=61000-65535"  # above the kernel's ephemeral range
    run(*xvm(host, ports, "-o", "status", "-n", "a", "-t", "1"))
    first = host.hear()

    def serve() -> None:
        second = host.hear()
        assert (first.domain, second.domain) == ("a", "b")
        with pytest.raises(ConnectionRefusedError):  # what would have been the answer for a
            socket.create_connection(("127.0.0.1", first.port))
        with host.call_back() as connection:
            prove(connection)
            connection.sendall(bytes((fv.STATUS_OFF,)))

    with running(serve):
        assert run(*xvm(host, ports, "-o", "status", "-n", "b")) == (2, "Status: OFF\n", "")


def test_callers_when_silent_or_without_the_key_then_hold_up_nobody(
    run: Run, host: MulticastHost
) -> None:
    def serve() -> None:
        host.hear()
        with host.call_back(), host.call_back() as liar, host.call_back() as gone:
            gone.close()
            receive(liar, fv.BLOCK_BYTES)
            liar.sendall(bytes(fv.BLOCK_BYTES) + DONE)
            assert liar.recv(1) == b""
            with host.call_back() as connection:
                assert prove(connection)
                connection.sendall(bytes((fv.DENIED,)))

    with running(serve):
        assert run(*xvm(host, "-o", "off", "-n", "vm")) == (3, "", "Permission denied\n")


def test_callers_when_there_are_too_many_then_the_oldest_are_dropped(
    run: Run, host: MulticastHost
) -> None:
    def serve() -> None:
        host.hear()
        with ExitStack() as stack:
            for _ in range(40):
                stack.enter_context(host.call_back())
            with host.call_back() as connection:
                assert prove(connection)
                connection.sendall(DONE)

    with running(serve):
        assert run(*xvm(host, "-o", "off", "-n", "vm"))[0] == 0


@pytest.mark.usefixtures("clock")
def test_evicting_a_readable_connection_does_not_affect_others(
    host: MulticastHost, monkeypatch: pytest.MonkeyPatch
) -> None:
    """One poll() reports a new connection and data on the connection that it evicts."""
    monkeypatch.setattr(multicast, "CALLERS_MAX", 1)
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
        host.hear()
        with host.call_back() as first:
            assert accepted.wait(HANG_SECONDS)
            first.sendall(bytes(1))
            with host.call_back() as second:
                both_pending.set()
                assert prove(second)
                second.sendall(DONE)

    with running(serve):
        answer = transports.ask(options, transports.MULTICAST, KEY, on_event)
    assert answer.result == fv.SUCCESS
    assert dropped == ["127.0.0.1: too many callers"]


def test_host_challenge_may_arrive_after_host_is_authenticated(
    run: Run, host: MulticastHost, monkeypatch: pytest.MonkeyPatch
) -> None:
    """`calls` yields a connection in mid-handshake; its consumer has to answer the challenge."""
    yielded = threading.Event()
    finish = transports._finish

    def notify_and_finish(*arguments: Any) -> transports.Answer:
        yielded.set()
        return finish(*arguments)

    def serve() -> None:
        host.hear()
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


def test_caller_when_it_returns_our_challenge_then_gets_no_answer(
    run: Run, host: MulticastHost
) -> None:
    said = []

    def serve() -> None:
        host.hear()
        with host.call_back() as connection:
            challenge = receive(connection, fv.BLOCK_BYTES)
            connection.sendall(fv.answer_challenge(2, KEY, challenge) + challenge)
            said.append(connection.recv(fv.BLOCK_BYTES))

    with running(serve):
        status, _, errors = run(*xvm(host, "-o", "off", "-n", "vm", "-t", "1"))
    assert (status, said) == (1, [b""])
    assert errors == f"Invalid response to challenge\nOperation failed\n{HINT}"


def test_host_when_it_has_another_key_then_the_reason_is_given_at_the_end(
    run: Run, host: MulticastHost
) -> None:
    with running(lambda: host.serve(DONE, key=b"another")):
        status, output, errors = run(*xvm(host, "-o", "off", "-n", "vm", "-t", "1"))
    assert (status, output) == (1, "")
    assert errors == f"Invalid response to challenge\nOperation failed\n{HINT}"


def test_host_when_none_answers_then_the_request_is_repeated_with_other_random_bytes(
    run: Run, host: MulticastHost
) -> None:
    status, _, errors = run(*xvm(host, "-o", "off", "-n", "vm", "-t", "7"))
    assert (status, errors) == (1, f"{TIMED_OUT}\nOperation failed\n{HINT}")
    heard = [host.hear() for _ in range(4)]
    assert len({request.random for request in heard}) == 4
    assert len({(request.seqno, request.port) for request in heard}) == 1


def test_network_when_away_after_the_first_request_then_an_answer_to_that_counts(
    run: Run, host: MulticastHost, clock: AgentClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    known, is_away = [addresses_of(socket.AF_INET)], threading.Event()

    def look(_family: int) -> list[tuple[bytes, int]]:
        if known:
            return known.pop()
        is_away.set()
        return []

    def serve() -> None:
        host.hear()
        assert is_away.wait(HANG_SECONDS)
        with host.call_back() as connection:
            assert prove(connection)
            connection.sendall(DONE)

    monkeypatch.setattr(multicast, "addresses_of", look)
    clock.is_frozen = is_away.is_set
    with running(serve):
        assert run(*xvm(host, "-r", "1", "-o", "off", "-n", "vm"))[0] == 0


def test_host_when_it_says_no_result_then_nothing_is_certain(run: Run, host: MulticastHost) -> None:
    with running(lambda: host.serve(b"")):
        status, output, errors = run(*xvm(host, "-o", "off", "-n", "vm"))
    assert (status, output) == (255, "")
    assert errors == f"the host closed the connection\nUnknown response (-1)\n{HINT}"


def test_list_when_it_breaks_off_then_is_no_list(run: Run, host: MulticastHost) -> None:
    record = fv.encode_host("vm", "", 1)
    with running(lambda: host.serve(bytes((fv.HOST_LIST,)) + record)):
        status, output, _ = run(*xvm(host, "-o", "list"))
    assert (status, output) == (255, "")


def test_list_when_a_name_could_control_a_terminal_then_it_cannot(
    run: Run, host: MulticastHost
) -> None:
    record = fv.encode_host("vm\n\x1b[2J", "1", 1)
    with running(lambda: host.serve(bytes((fv.HOST_LIST,)) + record + fv.HOSTS_END)):
        assert run(*xvm(host, "-o", "list"))[1] == f"{'vm??[2J':32} 1 on\n"


def test_hosts_when_named_then_others_are_refused(run: Run, host: MulticastHost) -> None:
    def serve() -> None:
        host.hear()
        with host.call_back() as connection:
            assert connection.recv(1) == b""

    with running(serve):
        words = ("-o", "off", "-n", "vm", "-t", "1", "--hosts", "192.0.2.1,192.0.2.2", "-d")
        status, _, errors = run(*xvm(host, *words))
    assert status == 1
    assert "refused: 127.0.0.1\n" in errors


def test_callback_port_when_given_then_is_used_again_and_again(
    run: Run, host: MulticastHost
) -> None:
    with ExitStack() as stack:
        port = reserve_port(stack)
        words = xvm(host, "-o", "off", "-n", "vm", "--callback-port", str(port))
        with socket.create_server(("", port)):
            status, _, errors = run(*words, "-t", "1")
        assert status == 255
        assert f"port {port}: Address already in use" in errors
        for _ in range(3):
            with running(lambda: host.serve(DONE)):
                assert run(*words)[0] == 0
    assert {request.port for request in host.requests} == {port}


def test_key_when_missing_then_nothing_is_sent_unless_asked_for(
    run: Run, host: MulticastHost, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    missing = str(tmp_path / "missing")
    words = ("fence_xvm", "-I", "lo", "-p", str(host.port), "-o", "off", "-n", "vm")
    status, _, errors = run(*words, "-k", missing)
    assert status == 1
    assert "No such file" in errors
    monkeypatch.setattr("unisono._fencing.agent.options.KEY_FILE", missing)
    assert run(*words)[0] == 1
    assert run(*words, "-k", missing, "--insecure")[0] == 1  # named, so it has to be there
    with running(lambda: host.serve(DONE, auth=0)):
        assert run(*words, "--insecure")[0] == 0
    assert [request.hash_type for request in host.requests] == [0]


def test_key_when_others_can_read_it_then_says_so(
    run: Run, host: MulticastHost, key_file: str
) -> None:
    Path(key_file).chmod(0o644)
    with running(lambda: host.serve(DONE)):
        status, _, errors = run(*xvm(host, "-o", "off", "-n", "vm"))
    assert (status, errors) == (0, f"{key_file} is open to others: run chmod 0600 {key_file}\n")


def test_delay_when_given_then_only_fencing_waits(
    run: Run, host: MulticastHost, monkeypatch: pytest.MonkeyPatch
) -> None:
    delays: list[float] = []
    monkeypatch.setattr("time.sleep", delays.append)
    with running(lambda: host.serve(DONE)):
        assert run(*xvm(host, "-o", "status", "-n", "vm", "-w", "60"))[0] == 0
    with running(lambda: host.serve(DONE)):
        assert run(*xvm(host, "-o", "off", "-n", "vm", "-w", "1"))[0] == 0
    assert delays == [1]


def test_host_when_its_name_has_several_addresses_then_each_is_tried(
    run: Run, monkeypatch: pytest.MonkeyPatch
) -> None:
    with socket.create_server(("127.0.0.1", 0)) as listener:
        addresses = ("127.0.0.1", 1), listener.getsockname()
        rows = [(socket.AF_INET, socket.SOCK_STREAM, 6, "", each) for each in addresses]
        monkeypatch.setattr("_socket.getaddrinfo", lambda *_: rows)

        def serve() -> None:
            serve_tcp(listener, DONE)

        with running(serve):
            answer = run("fence_virt", "-T", "host", "-k", "key32", "-o", "off", "-n", "vm")
    assert answer == (0, "", "")


def test_vsock_when_asked_for_then_connects_to_the_host_of_that_number(
    run: Run, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Few kernels can loop vsock back: this socket is a pair under another name."""
    ours, theirs = socket.socketpair()
    theirs.settimeout(HANG_SECONDS)
    asked = []

    class Vsock:
        def __init__(self, family: int, kind: int) -> None:
            asked.append((family, kind))

        def connect(self, target: tuple[int, int]) -> None:
            asked.append(target)

        def __getattr__(self, name: str) -> object:
            return getattr(ours, name)

    def serve() -> None:
        with theirs:
            data = receive(theirs, fv.REQUEST_BYTES)
            assert fv.is_signed(data, KEY, 2)
            assert prove(theirs)
            theirs.sendall(bytes((fv.STATUS_OFF,)))

    monkeypatch.setattr("_socket.socket", Vsock)
    with ours, running(serve):
        answer = run("fence_virt", "-S3", "-k", "key32", "-o", "status", "-n", "vm")
    assert answer == (2, "Status: OFF\n", "")
    assert asked == [(40, socket.SOCK_STREAM), (3, 1229)]


@in_one_test(
    ("words", "status", "text"),
    [
        (("-T", "127.0.0.1"), 1, "Unable to connect to fence_virtd host 127.0.0.1:1 Connection"),
        (("-A", "127.0.0.1"), 255, "Unable to connect to fence_virtd host 127.0.0.1:1 Connection"),
        (("-D", "/nowhere/tty"), 255, "Cannot open /nowhere/tty: No such file"),
        (("-D", "/dev/null"), 255, "Cannot use /dev/null as a serial port: Inappropriate"),
    ],
)
def test_host_when_it_cannot_be_reached_then_status_is_that_of_fence_virt(
    run: Run, words: tuple[str, ...], status: int, text: str
) -> None:
    answer = run("fence_virt", *words, "-k", "key32", "-p", "1", "-o", "off", "-n", "vm")
    assert answer[:2] == (status, "")
    assert text in answer[2]


def test_program_when_it_asks_then_loads_nothing_that_takes_time(
    host: MulticastHost, key_file: str
) -> None:
    program = Path(sys.executable).with_name("unisono-fence-virt").read_text()
    words = xvm(host, "-o", "status", "-n", "vm", "-k", key_file)
    script = (
        f"import sys, os; before = set(sys.modules); sys.argv = {list(words)!r}\n"
        "os._exit = lambda status: print(status, *sorted(set(sys.modules) - before))\n"
        f"{program}"
    )
    with running(lambda: host.serve(DONE)):
        answer = subprocess.run(
            [sys.executable, "-I", "-c", script], capture_output=True, text=True
        )
    assert answer.stderr == ""
    state, status, *modules = answer.stdout.removeprefix("Status: ").split()
    assert (state, status) == ("ON", "0")
    sha = "_sha2" if sys.version_info >= (3, 12) else "_sha256"
    assert [name for name in modules if not name.startswith("unisono")] == [
        "__future__", "_operator", sha, "_socket", "_struct", "errno", "select", "struct",
    ]  # fmt: skip


def test_input_when_a_cluster_writes_options_then_they_are_taken(
    host: MulticastHost, key_file: str
) -> None:
    program = Path(sys.executable).with_name("unisono-fence-virt")
    lines = f"# from a cluster\nagent=fence_xvm\nNodename=a\nkey_file={key_file}\nport=vm\n"
    lines += f"  action=off\ninterface=lo\nipport={host.port}\nunheard=of"
    with running(lambda: host.serve(DONE)):
        answer = subprocess.run([program], input=lines, capture_output=True, text=True)
    assert (answer.returncode, answer.stdout) == (0, "")
    assert answer.stderr == "Parse error: Ignoring unknown option 'unheard'\n"
    assert (host.requests[0].action, host.requests[0].domain) == (fv.OFF, "vm")


def test_main_when_it_is_asked_for_nothing_else_then_needs_a_machine() -> None:
    assert main("fence_xvm", ["-o", "null"]) == 1
