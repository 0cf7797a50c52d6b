"""The arguments of `unisono lock`."""

import argparse
import shutil
import sys
from collections.abc import Sequence
from pathlib import Path
from typing import Final

from unisono._os.command import CommandParser, between
from unisono.store.commands.client_command import add_location
from unisono.store.commands.lock import statuses

SECONDS_MAX: Final = 86_400.0
GRACE_SECONDS: Final = 2.0
GRACE_SECONDS_MAX: Final = 180.0
LEASE_SECONDS_MAX: Final = 100.0
"""Together, these two fit into the longest lease of a session."""
DESCRIPTION: Final = (
    "Acquire the cluster-wide lock NAME, run COMMAND, and release the lock when COMMAND and all of "
    "its descendants have ended. Put -- before COMMAND. The environment variables "
    "UNISONO_LOCK_NAME and UNISONO_LOCK_TOKEN hold the name and a fencing token that increases "
    "with each holder. If the lock is lost, COMMAND receives SIGTERM, and its process tree is "
    "killed before another holder starts. SIGTERM, SIGHUP, SIGINT and SIGQUIT stop COMMAND in the "
    "same way; SIGUSR1 and SIGUSR2 are forwarded. The lock is stored by `unisono member`, which "
    "must be running."
)


def parser() -> CommandParser:
    """Build the argument parser."""
    parser = CommandParser(
        "lock",
        DESCRIPTION,
        {
            0: "COMMAND succeeded; if it fails, its status is returned, or 128 + N for signal N",
            statuses.CONFLICT: "another process holds the lock (--no-wait or --timeout)",
            statuses.UNAVAILABLE: "no member answers, or the cluster has no majority (--no-wait or "
            "--timeout)",
            statuses.LOST: "COMMAND was stopped because the lock was lost",
            statuses.SILENT: "COMMAND was stopped because it missed a heartbeat",
            statuses.NOT_EXECUTABLE: "COMMAND cannot be executed",
            statuses.NOT_FOUND: "COMMAND was not found",
        },
    )
    parser.usage = "%(prog)s NAME [OPTION ...] -- COMMAND [ARGUMENT ...]"
    parser.add_argument("name", metavar="NAME", help="name of the lock, as in cluster.lock(NAME)")
    parser.add_argument("command", metavar="COMMAND", nargs="*", help="program and its arguments")
    _add_waiting(parser.add_argument_group("waiting"))
    _add_supervision(parser.add_argument_group("supervision"))
    add_location(parser.add_argument_group("cluster"))
    parser.add_argument(
        "-v", "--verbose", action="store_true", help="also report normal progress on stderr"
    )
    parser.add_argument(
        "--json", action="store_true", help="report all events on stderr, one JSON object per line"
    )
    return parser


def _add_waiting(group: argparse._ArgumentGroup) -> None:
    group.add_argument(
        "-n", "--no-wait", action="store_true", help="fail if the lock is held or has no majority"
    )
    group.add_argument(
        "-w",
        "--timeout",
        type=between(0.0, SECONDS_MAX, float),
        metavar="SECONDS",
        help="fail if the lock is not acquired in this time (default: wait indefinitely)",
    )
    group.add_argument(
        "-E",
        "--conflict-exit-code",
        type=between(0, 255, int),
        default=statuses.CONFLICT,
        metavar="N",
        help="exit status if another process holds the lock (default: 1)",
    )


def _add_supervision(group: argparse._ArgumentGroup) -> None:
    group.add_argument(
        "--restart",
        choices=("never", "on-loss", "on-failure", "always"),
        default="never",
        help="when to queue for the lock again: after losing it, also after COMMAND has failed, or "
        "whenever COMMAND has ended (default: never)",
    )
    group.add_argument(
        "--grace",
        type=between(0.0, GRACE_SECONDS_MAX, float),
        default=GRACE_SECONDS,
        metavar="SECONDS",
        help="time between SIGTERM and SIGKILL (default: %(default)g)",
    )
    group.add_argument(
        "--lease",
        type=between(0.1, LEASE_SECONDS_MAX, float),
        metavar="SECONDS",
        help="how long COMMAND may run without a renewal of the lock (default: 4.8, or longer "
        "on a ring that fails over slowly; raised to about a third of --grace)",
    )
    group.add_argument(
        "--heartbeat",
        type=between(0.01, SECONDS_MAX, float),
        metavar="SECONDS",
        help="stop COMMAND unless it writes to descriptor $UNISONO_SAM_FD this often; the first "
        "write may take up to 30 seconds",
    )


def _parse(arguments: Sequence[str]) -> argparse.Namespace:
    command_parser = parser()
    # argparse would drop a second "--" from the command.
    split = arguments.index("--") if "--" in arguments else len(arguments)
    options = command_parser.parse_args(arguments[:split])
    if options.command or not arguments[split + 1 :]:
        command_parser.error("expected one NAME, then -- and the command to run")
    options.command = list(arguments[split + 1 :])
    if options.url and options.instance:
        command_parser.error("pass either --url or --instance, not both")
    if options.no_wait and options.timeout:
        command_parser.error("--no-wait cannot be used with --timeout")
    options.no_wait = options.no_wait or options.timeout == 0
    return options


def run(arguments: Sequence[str]) -> int:
    """Run the command under the lock, and return the exit status."""
    options = _parse(arguments)
    program = options.command[0]
    if shutil.which(program) is None:
        exists = "/" in program and Path(program).exists()
        problem = "not executable" if exists else "command not found"
        print(f"unisono lock: {program}: {problem}", file=sys.stderr)
        return statuses.NOT_EXECUTABLE if exists else statuses.NOT_FOUND
    from unisono.store.commands.lock.holder import hold  # --help should not wait for these imports

    return hold(options)
