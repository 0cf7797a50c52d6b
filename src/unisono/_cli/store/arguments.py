"""The argument parser of `unisono store`."""

import argparse
from pathlib import Path
from typing import Final

from unisono._linux.command import between
from unisono._runtime.cli_arguments import EXIT_FAILED, EXIT_USAGE, CommandParser

EXIT_UNAVAILABLE: Final = 3
TIMEOUT_SECONDS: Final = 30.0

_FLAGS: Final = {
    "json": "print the result as JSON",
    "offline": "read the files even if the member is running; this needs no majority, but may miss "
    "recent writes",
    "salvage": "if the data is damaged, keep its intact part and lose the rest",
    "yes": "do not ask for confirmation",
}
_OPERANDS: Final = {
    "path": ("PATH", "data directory or backup file"),
    "data_dir": ("DIR", "data directory of a member"),
    "file": ("FILE", "backup file"),
    "object": ("OBJECT", "name of the object"),
    "name": ("NAME", "name of the member, as `members` prints it"),
    "old": ("OLD", "name of the voter to remove"),
    "new": ("NEW", "name of the running member that takes its place"),
}
_VERBS: Final = {
    "status": ("show the cluster's state, and why it is blocked", "path", "offline"),
    "members": ("list the voters and spares", "path", "offline"),
    "objects": ("list the replicated objects", "path", "offline timeout"),
    "show": ("print the contents of an object", "path object", "offline timeout"),
    "quota": ("show or change the memory quota of the objects", "data_dir", "set timeout"),
    "verify": ("check all checksums and replay the logs", "path", ""),
    "backup": ("write a backup, even while the member runs", "data_dir file", "offline timeout"),
    "restore": ("create a data directory from a backup", "file data_dir", "yes"),
    "add-member": ("make a running member a voter", "data_dir name", "timeout"),
    "remove-member": ("take away a member's vote", "data_dir name", "timeout"),
    "replace-member": ("replace a voter with a running member", "data_dir old new", "timeout"),
    "raise-level": ("complete an upgrade, which rules out a rollback", "data_dir", "yes timeout"),
    "force-new-cluster": (
        "start over from one member's data, without a majority",
        "data_dir",
        "salvage yes",
    ),
}
"""The summary, operands and options of each verb."""


def parser() -> CommandParser:
    """Return the argument parser."""
    parser = CommandParser(
        "store",
        "Inspect, back up and repair the data of replicated objects and locks, and change which "
        "members vote on it. If a member is running in the given data directory, the command "
        "sends it a request, which requires the same user or root. Otherwise it reads the files. "
        "Only `restore` and `force-new-cluster` write to a data directory, and never to one that "
        "is in use.",
        {
            0: "the command succeeded",
            EXIT_FAILED: "the command failed or was not confirmed, or `verify` found damage",
            EXIT_USAGE: "the arguments are invalid",
            EXIT_UNAVAILABLE: "`status` found a running member that cannot commit writes",
        },
    )
    verbs = parser.add_subparsers(
        dest="verb", required=True, metavar="VERB", parser_class=argparse.ArgumentParser
    )
    for name, (summary, operands, options) in _VERBS.items():
        verb = verbs.add_parser(name, help=summary, description=f"{summary.capitalize()}.")
        _add_arguments(verb, operands.split(), ["json", *options.split()])
    parser.set_defaults(offline=False, timeout=TIMEOUT_SECONDS)
    return parser


def _add_arguments(verb: argparse.ArgumentParser, operands: list[str], options: list[str]) -> None:
    for name in operands:
        metavar, text = _OPERANDS[name]
        is_path = metavar in {"PATH", "DIR", "FILE"}
        verb.add_argument(name, type=Path if is_path else _text, metavar=metavar, help=text)
    for name in options:
        if name in _FLAGS:
            verb.add_argument(f"--{name}", action="store_true", help=_FLAGS[name])
    if "set" in options:
        verb.add_argument(
            "--set",
            type=between(1, 2**30, int),
            metavar="MIB",
            help="the new quota, in mebibytes",
        )
    if "timeout" in options:
        verb.add_argument(
            "--timeout",
            type=between(0.1, 86_400.0, float),
            default=TIMEOUT_SECONDS,
            metavar="SECONDS",
            help=f"how long to wait for the cluster (default: {TIMEOUT_SECONDS:g})",
        )


def _text(argument: str) -> str:
    if not 0 < len(argument) <= 512 or not argument.isprintable():
        raise argparse.ArgumentTypeError("expected 1 to 512 printable characters")
    return argument
