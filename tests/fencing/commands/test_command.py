"""Tests for the output and diagnostics of `unisono fence`, against the null backend."""

import json
import socket
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing
from pathlib import Path
from typing import TypeAlias
from unittest.mock import Mock

import pytest

from tests.fencing.agent.clock import AgentClock
from tests.fencing.agent.daemon import Daemon, running_daemon
from tests.fencing.agent.host import HANG_SECONDS, KEY, SHA256, MulticastHost, authenticate, running
from tests.support.cases import in_one_test
from unisono.fencing.agent import multicast, transports
from unisono.fencing.agent.options import Options
from unisono.fencing.commands.check import ConnectionAttempts
from unisono.fencing.commands.command import parser
from unisono.fencing.commands.command import run as fence
from unisono.fencing.wire.protocol import (
    EXPLANATION,
    FAIL,
    HOST_LIST,
    HOSTS_END,
    STATUS_OFF,
    SUCCESS,
    encode_host,
)

Run: TypeAlias = Callable[..., tuple[int, str, str]]
ONE_ATTEMPT = ("--timeout", "1")
"""Shorter than the retransmission interval, in virtual time."""


@pytest.fixture(scope="module")
def daemon(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Daemon]:
    with running_daemon(tmp_path_factory.mktemp("fenced")) as daemon:
        yield daemon


@pytest.fixture
def clock(monkeypatch: pytest.MonkeyPatch) -> None:
    """Freeze the agent's clock from each request that the host accepts until it has called back."""
    is_pending = False
    real_accept_callbacks = multicast.accept_callbacks

    def accept_callbacks(
        options: Options, key: bytes, note: "multicast.EventHook"
    ) -> Iterator[object]:
        nonlocal is_pending
        is_pending = key == KEY and options.hash >= SHA256

        def on_event(event: str, detail: str) -> None:
            nonlocal is_pending
            is_pending = is_pending and event not in ("refused", "dropped")
            note(event, detail)

        with closing(real_accept_callbacks(options, key, on_event)) as callbacks:
            for callback in callbacks:
                is_pending = False
                yield callback

    AgentClock(monkeypatch).is_frozen = lambda: is_pending
    monkeypatch.setattr(multicast, "accept_callbacks", accept_callbacks)
    # Once a host has called back, the rest of the exchange runs in real time.
    finish = transports._finish
    monkeypatch.setattr(
        transports,
        "_finish",
        lambda peer, exchange, data, _timeout: finish(peer, exchange, data, HANG_SECONDS),
    )


@pytest.fixture
def run(daemon: Daemon, capsys: pytest.CaptureFixture[str], clock: None) -> Run:
    """Return a function that runs the command and returns (exit status, stdout, stderr)."""

    def run(*arguments: str) -> tuple[int, str, str]:
        port = str(daemon.ports["sha256", "sha256"])
        status = fence(["-k", str(daemon.key), "-I", "lo", "-p", port, *arguments])
        captured_output = capsys.readouterr()
        return status, captured_output.out, captured_output.err

    return run


def test_power_commands_report_old_and_new_state(run: Run) -> None:
    suffix = "(host 127.0.0.1)"
    assert run("status", "--timeout", "60", "vm1") == (0, f"vm1 is on {suffix}\n", "")
    assert run("off", "vm1") == (0, f"vm1 {suffix} was on and is now off\n", "")
    assert run("status", "vm1") == (3, f"vm1 is off {suffix}\n", "")
    assert run("off", "vm1") == (0, f"vm1 {suffix} was already off\n", "")
    assert "stays off: use `unisono fence on` to start it" in run("reboot", "vm1")[1]
    assert run("on", "vm1") == (0, f"vm1 {suffix} was off and is now on\n", "")
    assert run("reboot", "vm1") == (0, f"vm1 {suffix} was rebooted\n", "")


def test_vm_can_be_addressed_by_uuid(run: Run) -> None:
    machines = json.loads(run("list", "--json")[1])
    assert [vm["name"] for vm in machines] == ["vm1", "vm2", "vm3"]
    assert run("status", machines[1]["uuid"])[1].startswith("vm2 is on")


@in_one_test("action", ["status", "off", "on", "reboot"])
def test_unknown_vm_error_suggests_check(run: Run, action: str) -> None:
    status, output, errors = run(action, "vm9")
    assert (status, output) == (1, "")
    assert errors == ("unisono fence: no host lists 'vm9': run `unisono fence check` to diagnose\n")


UUID = "6695eb01-f6a4-8304-79aa-97f2502e193f"


@pytest.fixture
def ask(
    tmp_path: Path, capsys: pytest.CaptureFixture[str], clock: None
) -> Iterator[Callable[..., tuple[int, str, str]]]:
    """Yield a function that runs the command, with each response sent from a different address."""
    (tmp_path / "key").write_bytes(KEY)
    (tmp_path / "key").chmod(0o600)

    def ask(arguments: Sequence[str], *responses: bytes) -> tuple[int, str, str]:
        def serve() -> None:
            for number, response in enumerate(responses, 1):
                host.receive_request()
                with host.call_back(f"127.0.0.{number}") as connection:
                    assert authenticate(connection)
                    connection.sendall(response)

        with running(serve):
            status = fence(
                ["-k", str(tmp_path / "key"), "-I", "lo", "-p", str(host.port), *arguments]
            )
        return status, *capsys.readouterr()

    host = MulticastHost()
    yield ask
    host.close()


def listed(*machines: tuple[str, str]) -> bytes:
    """Encode a list response in which all VMs are running."""
    records = (encode_host(name, uuid, 1) for name, uuid in machines)
    return bytes((HOST_LIST,)) + b"".join(records) + HOSTS_END + bytes(1)


def test_cluster_responses_may_come_from_different_hosts(
    ask: Callable[..., tuple[int, str, str]],
) -> None:
    machines, on, off = listed(("vm", UUID)), bytes((SUCCESS,)), bytes((STATUS_OFF,))
    assert ask(["status", UUID.upper()], machines, on) == (0, "vm is on (host 127.0.0.1)\n", "")
    status, output, _ = ask(["off", "vm"], machines, on, on, off)
    assert (status, output) == (0, "vm (host 127.0.0.3) was on and is now off\n")


def test_gone_vm_is_off_unless_fence_virtd_says_so(
    ask: Callable[..., tuple[int, str, str]],
) -> None:
    off, explained = bytes((STATUS_OFF,)), bytes((EXPLANATION,)) + b"\n"
    assert ask(["status", "vm"], listed(), off, explained) == (3, "vm is off\n", "")
    assert ask(["status", "vm"], listed(), off, bytes((FAIL,)))[0] == 1


def test_check_fails_for_a_vm_that_is_on_but_refuses_off(
    ask: Callable[..., tuple[int, str, str]],
) -> None:
    ok, refusal = bytes((SUCCESS,)), b"vm cannot be fenced: it was saved to a file\n"
    responses = ok + refusal, listed(("vm", UUID), ("other", ""))
    status, output, _ = ask(["check", "vm"], *responses, ok, bytes((FAIL,)) + refusal)
    assert status == 1 and f"FAILED  machine    {refusal.decode()}" in output
    assert "can be fenced" not in ask(["check"], *responses)[1]
    status, output, _ = ask(["check", "vm"], *responses, ok, ok + b"in any words\n")
    assert "can be fenced" not in output and "vm is on, but the host warns: in any words" in output


@pytest.mark.long
def test_ambiguous_vm_name_is_rejected(
    ask: Callable[..., tuple[int, str, str]],
) -> None:
    other = UUID.replace("6", "7")
    status, output, errors = ask(["off", "vm"], listed(("vm", UUID), ("vm", other)))
    assert (status, output) == (1, "")
    assert f"matches several VMs: vm ({UUID}, host 127.0.0.1), vm ({other}" in errors


def test_json_output_has_states_and_host(run: Run) -> None:
    assert json.loads(run("off", "vm3", "--json")[1]) == {
        "machine": "vm3", "host": "127.0.0.1", "before": "on", "state": "off", "is_done": True,
        "reason": "",
    }  # fmt: skip


@in_one_test(
    ("arguments", "name", "text"),
    [
        (("check",), "machines", "can be fenced from here: vm1, vm2, vm3"),
        (("check", "vm2"), "machine", "vm2 can be fenced and is on"),
        (("check", "-T", "127.0.0.1"), "machines", "can be fenced from here: vm1, vm2, vm3"),
    ],
)
def test_check_passes_on_working_setup(
    run: Run, arguments: tuple[str, ...], name: str, text: str
) -> None:
    status, output, errors = run("--json", *arguments)
    stages = json.loads(output)
    assert (status, errors) == (0, "")
    assert all(stage["is_ok"] for stage in stages)
    assert (stages[-1]["name"], stages[-1]["text"]) == (name, text)


@in_one_test(
    ("arguments", "name", "remedy"),
    [
        (("-k", "/nowhere"), "key", "scp HOST:"),
        (("-c", "sha1"), "signature", "--hash"),
        (("-C", "sha1"), "proof", "Set --auth sha256"),
        (("--hosts", "192.0.2.1"), "call-back", "Add 127.0.0.1 to --hosts"),
        (("vm9",), "machine", "pcmk_host_map"),
        (("-I", "none"), "request", "--interface"),
        (("-T", "127.0.0.1", "-p", "1"), "host", "ss -ln"),
        (("-T", "127.0.0.1", "-C", "sha1"), "proof", "fence_virt.conf"),
    ],
)
def test_check_stops_at_failing_stage_and_suggests_remedy(
    run: Run, arguments: tuple[str, ...], name: str, remedy: str
) -> None:
    status, output, _ = run(*ONE_ATTEMPT, "check", *arguments)
    *passed, (_, *failed) = [line.split() for line in output.splitlines() if line[0] != " "]
    assert status == 1
    assert all(arguments[0] == "ok" for arguments in passed)
    assert failed[0] == name
    assert remedy in output


def test_check_suggests_comparing_keys_if_no_host_responds(run: Run, tmp_path: Path) -> None:
    key = tmp_path / "key"
    key.write_bytes(b"another key")
    key.chmod(0o600)
    status, output, _ = run(*ONE_ATTEMPT, "check", "-k", str(key))
    assert status == 1
    assert "no host has called back" in output
    assert "sha256sum" in output


def test_invalid_arguments_exit_with_usage_error(run: Run) -> None:
    for arguments in (("off",), ("list", "vm1"), ("stop", "vm1")):
        with pytest.raises(SystemExit) as ended:
            run(*arguments)
        assert ended.value.code == 2
    assert "check" in parser().format_help()


@pytest.mark.root
@pytest.mark.parametrize("family", [socket.AF_INET, socket.AF_INET6])
def test_refused_connection_attempts_are_observed(family: socket.AddressFamily) -> None:
    here = "127.0.0.1" if family == socket.AF_INET else "::1"
    with ConnectionAttempts(family, 50_000, 50_010) as attempts:
        for port in (49_999, 50_000, 50_005, 50_010, 50_011):
            with socket.socket(family) as connection:
                connection.connect_ex((here, port))
        seen = attempts.collect()
    assert seen == [(here, port) for port in (50_000, 50_005, 50_010)]


def test_check_warns_about_independent_hosts(monkeypatch: pytest.MonkeyPatch, run: Run) -> None:
    def two_hosts(*_arguments: object) -> list[transports.Response]:
        responses = [transports.Response(HOST_LIST), transports.Response(HOST_LIST)]
        for number, response in enumerate(responses, 1):
            response.host, response.machines = f"192.0.2.{number}", [("vm", UUID, number == 1)]
        return responses

    monkeypatch.setattr("unisono.fencing.commands.machines.send_request_to_all", two_hosts)
    monkeypatch.setattr(
        "unisono.fencing.commands.machines.send_request",
        lambda options, *_: Mock(result=SUCCESS, explanation=f"host {options.hosts[0][-1]} warns"),
    )
    status, output, _ = run("check")
    assert status == 0 and "host 1 warns" in output and "host 2 warns" in output
    assert "WARNING hosts      several hosts answer independently (192.0.2.1, 192.0.2.2)" in output
