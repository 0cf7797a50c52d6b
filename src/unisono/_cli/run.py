"""`unisono run`: a cluster of several daemons on this machine that stays up until Ctrl-C."""

import argparse
import os
import shutil
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, redirect_stdout, suppress
from functools import partial
from pathlib import Path
from typing import Final

from unisono._base.errors import UnisonoError
from unisono._cli.local_cluster import (
    Daemon,
    await_members,
    make_daemons,
    member_status,
    private_directory,
)
from unisono._client.discovery import INSTANCE_VARIABLE
from unisono._linux.command import between
from unisono._runtime.cli_arguments import EXIT_FAILED, CommandParser

NODES_DEFAULT: Final = 3
NODES_MAX: Final = 16
LOOK_SECONDS: Final = 0.5
RESTART_SECONDS: Final = 5.0
SIGNALLED: Final = 128
"""What a shell adds to the signal that has ended a program."""


def parser() -> CommandParser:
    """The arguments."""
    parser = CommandParser(
        "run",
        "Start a cluster of several daemons on this machine, to try things out or for a test. It "
        "needs no root and no configuration, stays up until Ctrl-C or the end of COMMAND, and then "
        "leaves nothing behind. A daemon that ends, or that you kill, is started again after "
        f"{RESTART_SECONDS:g} s.",
        {
            0: "COMMAND has ended with 0; otherwise its own exit status",
            1: "a daemon cannot start, or refuses connections",
            2: "wrong arguments",
            130: "stopped by Ctrl-C",
        },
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
        help="a program that finds the daemon of node 1, as `unisono run 3 pytest` does; those of "
        "the others are in $UNISONO_INSTANCE/../node2 and so on",
    )
    return parser


def run(arguments: Sequence[str]) -> int:
    """Run the cluster until its command has ended; KeyboardInterrupt ends it, too."""
    given = parser().parse_args(arguments)
    if given.command and shutil.which(given.command[0]) is None:
        parser().error(f"{given.command[0]}: there is no such program")
    try:
        with private_directory("unisono-run-") as directory, ExitStack() as stack:
            if given.command:  # whose output this one's is
                stack.enter_context(redirect_stdout(sys.stderr))
            print(f"starting {given.nodes} daemons in {directory}", flush=True)
            daemons = make_daemons(directory, given.nodes)
            for daemon in daemons:
                stack.callback(daemon.stop)
                daemon.start()
            await_members(daemons)
            if given.command:
                return _run_command(given.command, daemons)
            print("\n".join(introduce(daemons)), flush=True)
            _watch(daemons, partial(time.sleep, LOOK_SECONDS))
    except UnisonoError as reason:
        print(f"unisono run: {reason}", file=sys.stderr)
        return EXIT_FAILED
    return 0


def _run_command(command: Sequence[str], daemons: Sequence[Daemon]) -> int:
    """Run it beside the cluster; its exit status, as a shell has it."""
    environment = {**os.environ, INSTANCE_VARIABLE: str(daemons[0].directory)}

    def has_ended() -> bool:
        with suppress(subprocess.TimeoutExpired):
            process.wait(LOOK_SECONDS)
        return process.returncode is not None

    with subprocess.Popen(command, env=environment) as process:
        try:
            _watch(daemons, has_ended)
        finally:
            process.kill()
    status = process.returncode
    return status if status >= 0 else SIGNALLED - status


def introduce(daemons: Sequence[Daemon]) -> Iterator[str]:
    """What to do with the cluster now."""
    yield ""
    yield "The cluster is up. In another terminal:"
    yield ""
    if sys.prefix != sys.base_prefix and not _is_found_everywhere():
        yield f"  . {sys.prefix}/bin/activate"
    yield f"  export UNISONO_INSTANCE={daemons[0].directory}"
    yield "  unisono status"
    yield "  unisono view                       (the cluster in a browser)"
    yield "  unisono listen chat"
    yield '  unisono send chat "hello"          (from a third terminal)'
    yield ""
    if len(daemons) > 1:
        yield f"Other nodes: {', '.join(str(daemon.directory) for daemon in daemons[1:])}"
        yield f"To see a failure, kill node {len(daemons)}: kill -KILL {daemons[-1].pid}"
    yield "Press Ctrl-C to stop."
    yield ""


def _is_found_everywhere() -> bool:
    """Whether a new terminal finds this installation's programs without the environment."""
    found = shutil.which("unisono", path="/usr/local/bin:/usr/bin:/bin")
    return found is not None and Path(found).resolve().parent == Path(sys.prefix, "bin").resolve()


def _watch(daemons: Sequence[Daemon], pause: Callable[[], object]) -> None:
    """Print each change of the membership, start again what has ended, until `pause` is true."""
    shown = ""
    due: dict[int, float] = {}
    while not pause():
        for daemon in daemons:
            if daemon.pid:
                continue
            if daemon.node_id not in due:
                due[daemon.node_id] = time.monotonic() + RESTART_SECONDS
                _tell(
                    f"node {daemon.node_id} {_end(daemon)}, starts again in {RESTART_SECONDS:g} s"
                )
            elif time.monotonic() >= due[daemon.node_id]:
                del due[daemon.node_id]
                daemon.start()
        running = next((daemon for daemon in daemons if daemon.pid), None)
        status = running and member_status(running)
        if status:
            line = f"members: {' '.join(map(str, status['members']))}" + (
                "" if status["quorate"] else "  (no quorum)"
            )
            if line != shown:
                _tell(line)
            shown = line


def _end(daemon: Daemon) -> str:
    status = daemon.exit_status or 0
    if status >= 0:
        return f"ended with status {status}"
    return f"was killed by {signal.Signals(-status).name}"


def _tell(text: str) -> None:
    print(f"{time.strftime('%H:%M:%S')}  {text}", flush=True)
