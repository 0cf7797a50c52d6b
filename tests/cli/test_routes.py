"""Every command must reach the same verdict and exit status over TLS as beside the member."""

import json
import shlex
from collections.abc import Iterable, Iterator
from contextlib import ExitStack
from datetime import UTC, datetime
from functools import partial
from importlib import import_module
from pathlib import Path
from subprocess import PIPE
from typing import NamedTuple

import pytest

from tests.cli.scrapes import read_values
from tests.rigs.processes.members import SECONDS_MAX, MemberCluster, command, members
from tests.rigs.processes.programs import Process, running, wait_until
from tools.generate_manuals import programs, subcommands
from unisono.cli.main import COMMANDS
from unisono.store.server.certificates import Authority


class Row(NamedTuple):
    """A command line and its exit status in each situation. None means that it is not run."""

    line: str
    healthy: int | None
    no_majority: int
    no_member: int
    refused: int
    """With credentials that are revoked, expired or from another cluster."""
    read_only: int | None
    needs_socket: bool = False
    """Whether it gets data without a majority, which TLS must withhold."""


ROWS = (
    Row("status --json --seconds=0 WAIT", 0, 3, 1, 1, 0),
    Row("status --seconds=0 WAIT", 0, 3, 1, 1, 0),
    Row("doctor --json WAIT", None, 1, 1, 1, None),  # a busy host is a finding
    Row("metrics WAIT", 0, 0, 1, 1, 0),
    Row("data set d k 1 WAIT", 0, 69, 69, 4, 4),
    Row("data get d k WAIT", 0, 69, 69, 4, 0),
    Row("data delete d missing WAIT", 1, 69, 69, 4, 4),
    Row("data watch d WAIT", None, 69, 69, 4, None),
    Row("data dead-letters list q WAIT", 0, 69, 69, 4, 0),
    Row("data jobs list q WAIT", 0, 69, 69, 4, 0),
    Row("data export d WAIT", 0, 69, 69, 4, 0),
    Row(f"data import {Path(__file__).with_name('one_key.jsonl')} WAIT", 0, 69, 69, 4, 4),
    Row("lock WAIT l -- true", 0, 69, 69, 69, 69),
    Row("admin ready WAIT", 0, 1, 1, 1, 0),
    Row("admin ready --live WAIT", 0, 0, 1, 1, 0),
    Row("admin locks WAIT", 0, 69, 69, 4, 0),
    Row("admin status --json", 0, 3, 1, 1, 0),
    Row("admin members", 0, 3, 1, 1, 0),
    Row("admin objects WAIT", 0, 1, 1, 1, 0),
    Row("admin show d WAIT", 0, 1, 1, 1, 1),
    Row("admin delete-object missing --yes WAIT", 1, 1, 1, 1, 1),
    Row("admin quota WAIT", 0, 1, 1, 1, 0),
    Row("admin revoke revoked WAIT", 0, 1, 1, 1, 1),
    Row("admin dismiss retired WAIT", 0, 1, 1, 1, 1),
    Row("admin revocations WAIT", 0, 1, 1, 1, 1),
    Row("admin backup FILE WAIT", 0, 1, 1, 1, 1),
    Row("admin backup FILE --offline WAIT", 0, 0, 1, 1, 1, needs_socket=True),
    Row("admin end-lock-delay --yes WAIT", 0, 1, 1, 1, 1),
    Row("admin add-member missing WAIT", None, 1, 1, 1, 1),
    Row("admin remove-member missing WAIT", None, 1, 1, 1, 1),
    Row("admin replace-member missing other WAIT", None, 1, 1, 1, 1),
    Row("admin move-primary missing WAIT", None, 1, 1, 1, 1),
    Row("admin raise-level --yes WAIT", 0, 1, 1, 1, 1),
    Row("admin compare WAIT", 0, 1, 1, 1, 1),
    Row("auth keyring use WAIT", 1, 1, 1, 1, 1),
    Row("auth keyring show", 0, 0, 1, 1, 1, needs_socket=True),
    Row("blackbox", 0, 0, 1, 1, 1, needs_socket=True),
    Row("status --no-such-option", 2, 2, 2, 2, 2),
)
REPORTS = ROWS[:4]
"""The commands that give a verdict."""
FIXED_TIMEOUTS = (
    "unisono.cli.admin.command.TIMEOUT_SECONDS",
    "unisono.cli.blackbox.MEMBER_SECONDS_MAX",
    "unisono.cli.keyring.SECONDS_DEFAULT",
)
SHORT_SECONDS = 0.3
"""For commands that can only time out. How far they get until then does not change their status."""


class Result(NamedTuple):
    status: int
    output: str
    errors: str


def run_all(
    rows: Iterable[Row], route: list[str], directory: Path, seconds: float = SECONDS_MAX
) -> dict[Row, Result]:
    """Run commands through the options in `route`, concurrently if they have to time out."""
    results = {}
    with ExitStack() as stack, pytest.MonkeyPatch.context() as patch:
        for name in FIXED_TIMEOUTS:
            patch.setattr(name, seconds)
        processes = {}
        for row in rows:
            line = row.line.replace("WAIT", f"--timeout={seconds}")
            own, *rest = line.replace("FILE", f"{directory}/backup").partition(" -- ")
            words = *shlex.split(own), *route, *"".join(rest).split()
            options = {"fork": True, "stdout": PIPE, "stderr": PIPE, "text": True}
            processes[row] = stack.enter_context(running("-m", "unisono", *words, **options))
            if seconds == SECONDS_MAX:
                results[row] = finish(processes.pop(row))
        results |= {row: finish(process) for row, process in processes.items()}
    (directory / "backup").unlink(missing_ok=True)
    return results


def finish(process: Process) -> Result:
    output, errors = process.communicate(timeout=2 * SECONDS_MAX)
    assert "Traceback" not in errors
    return Result(process.returncode, output, errors)


def check(
    situation: str,
    route: list[str],
    store: MemberCluster,
    rows: Iterable[Row] = ROWS,
    seconds: float = SECONDS_MAX,
) -> dict[Row, Result]:
    rows = [row for row in rows if getattr(row, situation) is not None]
    results = run_all(rows, route, store.directory, seconds)
    for row in rows:
        if results[row].status == 3 and getattr(row, situation) == 0:  # a busy voter lags
            rerun = partial(run_all, [row], route, store.directory)
            results |= wait_until(lambda f=rerun, x=row: (new := f())[x].status != 3 and new)
    wrong = {row.line: x for row, x in results.items() if x.status != getattr(row, situation)}
    assert not wrong, (situation, route)
    return results


def check_outage(route: list[str], store: MemberCluster) -> str:
    """Check the verdicts without a majority, and return all that the commands have printed."""
    results = check("no_majority", route, store, REPORTS)
    status, text, doctor, metrics = (each.output for each in results.values())
    assert json.loads(status)["store"]["verdict"] == text.split()[1] == "unavailable"
    report = json.loads(doctor)["daemons"]["member"]
    assert report["state"] == "not serving"
    (remedy,) = (each["remedy"] for each in report["findings"] if each["cause"] == "no_quorum")
    assert remedy.startswith("Start the missing voters")
    assert "--credentials" not in doctor
    values = read_values(metrics)
    assert values["unisono_store_up",] == values["unisono_store_waiting", "majority"] == 1
    assert values["unisono_store_ready",] == 0
    return status + text + doctor + metrics


def issue_invalid(store: MemberCluster) -> Iterator[Path]:
    """Yield credentials that have expired, and those of another cluster."""
    for name, key, year in ("expired", store.key_file.read_bytes(), 2021), ("foreign", b"x", 2999):
        file = store.directory / f"{name}.pem"
        file.touch(0o600)
        file.write_bytes(Authority(key).issue_client(name, datetime(year, 1, 1, tzinfo=UTC)))
        yield file


def await_verdict(verdict: str, route: list[str], problem: str = "") -> None:
    def has_verdict() -> bool:
        found = json.loads(command("status", "--json", "--seconds=0", *route).stdout).get("store")
        return bool(found and found["verdict"] == verdict and problem in str(found["problems"]))

    wait_until(has_verdict)


def test_table_has_every_command_that_reaches_a_member() -> None:
    names = []
    for program in programs():
        verbs = {f"{program.name} {x}": actions for x, (_, actions) in subcommands(program).items()}
        for name, actions in {program.name: program.actions, **verbs}.items():
            if any("--credentials" in each.option_strings for each in actions):
                names.append(name.removeprefix("unisono "))
    missing = {x for x in names if not any(f"{row.line} ".startswith(f"{x} ") for row in ROWS)}
    # `view` shows what `status --watch` does, and the other steps of a rotation work like `use`.
    assert missing == {"view", "auth keyring install", "auth keyring remove"}


@pytest.mark.slow
def test_commands_agree_over_tls_and_beside_the_member() -> None:
    for module in filter(None, (each.module for each in COMMANDS.values())):
        import_module(module)  # saves each forked process the imports
    with members(3) as store, ExitStack() as stack:

        def over_tls(credentials: Path, address: str = store.tls[0]) -> list[str]:
            return [f"--url=tls://{address}", f"--credentials={credentials}"]

        routes = beside, remote = [f"--url={store.sockets[0]}"], over_tls(store.credentials)
        revoked = over_tls(store.issue("revoked", "--admin"))
        reader = over_tls(store.issue("reader", "--read", "d", "--read", "q"))
        invalid = [*map(over_tls, issue_invalid(store))]
        for route in routes:
            await_verdict("healthy", route)
            check("healthy", route, store)
        check("read_only", reader, store)
        check("refused", revoked, store)
        for route in invalid:
            check("refused", route, store, REPORTS)

        watches = []
        for route in routes:
            words = "-m", "unisono", "status", "--watch", *route
            watches.append(stack.enter_context(running(*words, fork=True, stdout=PIPE, text=True)))
            assert any("store" in line for line in watches[-1].stdout)
        store.kill(1, 2)
        for watch in watches:
            assert any("unavailable" in line for line in watch.stdout)
        stack.close()
        await_verdict("unavailable", beside, "no majority")

        answered = [x for x in ROWS if x not in REPORTS and x.no_majority not in {1, 69}]
        stalled = [x for x in ROWS if x not in REPORTS and x not in answered]
        check("no_majority", beside, store, answered)
        check("no_majority", remote, store, [x for x in answered if not x.needs_socket])
        check("no_member", remote, store, [x for x in answered if x.needs_socket], SHORT_SECONDS)
        for route in routes:
            check("no_majority", route, store, stalled, SHORT_SECONDS)
        assert "commit_index" in check_outage(beside, store)
        for route in remote, reader, over_tls(store.credentials, ",".join(store.tls)):
            assert "commit_index" not in check_outage(route, store)
        check("refused", revoked, store, REPORTS, SHORT_SECONDS)
        for route in invalid:
            check("refused", route, store, REPORTS)

        store.kill(0)
        for route in routes:
            check("no_member", route, store, ROWS, SHORT_SECONDS)

        store.start(0)
        await_verdict("unavailable", remote, "no majority")
        for route in routes:
            check_outage(route, store)
