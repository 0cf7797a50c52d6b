"""`unisono dev run`: run a temporary cluster of daemons on the local host."""

import argparse
import os
import shutil
import subprocess
import sys
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, redirect_stdout
from pathlib import Path
from typing import Final

from unisono._base.errors import UnisonoError
from unisono._base.ids import MS
from unisono._base.text import format_command
from unisono._os.command import CommandParser, between, report_error
from unisono.cli.demo.local_cluster import (
    ChildProcess,
    Daemon,
    StoreMember,
    await_members,
    await_service,
    end_lock_delay,
    make_ais_daemons,
    make_daemons,
    member_status,
    private_directory,
    stop_all,
)
from unisono.engine.client.instance import INSTANCE_VARIABLE
from unisono.engine.config.timers import recommended_timeout_ns
from unisono.store.client.url import URL_VARIABLE

NODES_DEFAULT: Final = 3
NODES_MAX: Final = 16
POLL_INTERVAL_SECONDS: Final = 0.5
EXIT_CHECKS_PER_POLL: Final = 10
RESTART_SECONDS: Final = 5.0
SIGNAL_EXIT_OFFSET: Final = 128
"""The offset that shells add to a signal number to form an exit status."""


def parser() -> CommandParser:
    """Build the argument parser."""
    parser = CommandParser(
        "dev run",
        "Start a cluster on this host, for experiments and tests. Each node runs unisonod, "
        "unisono-aisd and `unisono member`. It needs neither root nor a configuration file. The "
        "cluster runs until Ctrl-C or until COMMAND exits, and then removes all of its files. A "
        f"process that exits or is killed is restarted after {RESTART_SECONDS:g} s.",
        {
            0: "COMMAND succeeded; if it fails, its exit status is returned",
            1: "a daemon failed to start or refused the connection",
            130: "stopped by Ctrl-C",
        },
    )
    parser.add_argument(
        "--tolerant",
        action="store_true",
        help="exclude a silent node only after the token and consensus timeouts instead of "
        "using fast failover, for example on an overloaded host",
    )
    parser.add_argument(
        "nodes",
        nargs="?",
        type=between(1, NODES_MAX, int),
        default=NODES_DEFAULT,
        metavar="N",
        help=f"number of nodes, 1 to {NODES_MAX} (default {NODES_DEFAULT})",
    )
    parser.add_argument(
        "command",
        nargs=argparse.REMAINDER,
        metavar="COMMAND ...",
        help="command to run against node 1, as in `unisono dev run 3 pytest`; the other nodes "
        "are in $UNISONO_INSTANCE/../node2 and so on",
    )
    return parser


def run(arguments: Sequence[str]) -> int:
    """Run the cluster until the command exits or the user interrupts it."""
    options = parser().parse_args(arguments)
    if options.command and shutil.which(options.command[0]) is None:
        parser().error(f"command not found: {options.command[0]}")
    try:
        with private_directory("unisono-run-") as directory, ExitStack() as stack:
            if options.command:  # reserve standard output for the command
                stack.enter_context(redirect_stdout(sys.stderr))
            print(f"starting {options.nodes} nodes in {directory}", flush=True)
            failover_ms = 0 if options.tolerant else recommended_timeout_ns(options.nodes) // MS
            daemons = make_daemons(directory, options.nodes, failover_ms)
            ais_daemons = make_ais_daemons(directory, daemons)
            stack.callback(stop_all, daemons)
            stack.callback(stop_all, ais_daemons)
            members = [StoreMember(daemon) for daemon in daemons]
            stack.callback(stop_all, members)
            for daemon in daemons:
                daemon.start()
            await_members(daemons)
            services = [*ais_daemons, *members]
            for service in services:
                service.start()
            await_service(ais_daemons)
            for member in members:
                member.wait_until(member.socket.exists, "accept clients")
            end_lock_delay(members[0].socket)
            if options.command:
                return _run_command(options.command, daemons, services)
            print("\n".join(usage_hints(daemons)), flush=True)
            _supervise(daemons, services, lambda: False)
    except UnisonoError as error:
        return report_error("dev run", error)
    return 0


def _run_command(
    command: Sequence[str], daemons: Sequence[Daemon], services: Sequence[ChildProcess]
) -> int:
    """Run `command` against the cluster and return its exit status, as a shell would report it."""
    environment = {**os.environ, INSTANCE_VARIABLE: str(daemons[0].directory)}
    environment.pop(URL_VARIABLE, None)  # it would take precedence

    with subprocess.Popen(command, env=environment) as process:
        try:
            _supervise(daemons, services, lambda: process.poll() is not None)
        finally:
            process.kill()
    status = process.returncode
    return status if status >= 0 else SIGNAL_EXIT_OFFSET - status


def usage_hints(daemons: Sequence[Daemon]) -> Iterator[str]:
    """Yield instructions for using the running cluster."""
    yield ""
    yield "The cluster is up. In another terminal:"
    yield ""
    if sys.prefix != sys.base_prefix and not _is_on_default_path():
        yield "  " + format_command(".", f"{sys.prefix}/bin/activate")
    if os.environ.get(URL_VARIABLE):
        yield f"  unset {URL_VARIABLE}"
    yield "  " + format_command("export", f"UNISONO_INSTANCE={daemons[0].directory}")
    yield "  unisono status"
    yield "  unisono view                       (opens in a browser)"
    yield "  unisono group listen chat"
    yield '  unisono group send chat "hello"          (from a third terminal)'
    yield "  unisono lock backup -- date"
    yield "  unisono ais list                   (in Python: unisono.ais.connect())"
    yield "  unisono doctor"
    yield ""
    if len(daemons) > 1:
        yield f"Other nodes: {', '.join(str(daemon.directory) for daemon in daemons[1:])}"
        yield f"To simulate a failure, kill node {len(daemons)}: kill -KILL {daemons[-1].pid}"
    yield "Press Ctrl-C to stop."
    yield ""


def _is_on_default_path() -> bool:
    """Return True if this installation is on the default PATH without activating its virtualenv."""
    program = shutil.which("unisono", path="/usr/local/bin:/usr/bin:/bin")
    return (
        program is not None and Path(program).resolve().parent == Path(sys.prefix, "bin").resolve()
    )


def _supervise(
    daemons: Sequence[Daemon],
    services: Sequence[ChildProcess],
    is_done: Callable[[], bool],
) -> None:
    """Log membership changes and restart exited daemons until `is_done` returns True."""
    last_line = ""
    restart_at: dict[ChildProcess, float] = {}
    while not _pause(is_done):
        for daemon in (*daemons, *services):
            if daemon.pid:
                continue
            if daemon not in restart_at:
                restart_at[daemon] = time.monotonic() + RESTART_SECONDS
                _log(f"{daemon.name} {daemon.describe_exit()}, restarting in {RESTART_SECONDS:g} s")
            elif time.monotonic() >= restart_at[daemon]:
                del restart_at[daemon]
                daemon.start()
        running = next((daemon for daemon in daemons if daemon.pid), None)
        status = running and member_status(running)
        if status:
            line = f"members: {' '.join(map(str, status['members']))}" + (
                "" if status["quorate"] else "  (no quorum)"
            )
            if line != last_line:
                _log(line)
            last_line = line


def _pause(is_done: Callable[[], bool]) -> bool:
    """Wait for one polling interval. Return True as soon as `is_done` does."""
    for _ in range(EXIT_CHECKS_PER_POLL):
        time.sleep(POLL_INTERVAL_SECONDS / EXIT_CHECKS_PER_POLL)
        if is_done():
            return True
    return False


def _log(text: str) -> None:
    print(f"{time.strftime('%H:%M:%S')}  {text}", flush=True)
