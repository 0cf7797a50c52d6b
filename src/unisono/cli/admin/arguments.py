"""The argument parser of `unisono admin`."""

import argparse
from pathlib import Path
from typing import Any, Final

from unisono._os.command import EXIT_FAILED, EXIT_USAGE, CommandParser, between
from unisono.cli.main import list_commands
from unisono.store.commands.client_command import add_location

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
    "status": ("show the cluster's state, and why it is blocked", "member", "offline"),
    "members": ("list the voters and spares", "member", "offline"),
    "objects": ("list the replicated objects", "member", "offline timeout"),
    "show": ("print the contents of an object", "member object", "offline timeout"),
    "delete-object": ("delete an object and its data", "member object", "yes timeout"),
    "quota": ("show or change the memory quota of the objects", "member", "set timeout"),
    "verify": ("check all checksums and replay the log", "path", ""),
    "backup": ("write a backup, even while the member runs", "member file", "offline timeout"),
    "restore": ("create a data directory from a backup", "file data_dir", "owner yes"),
    "end-lock-delay": ("grant locks without waiting for earlier holders", "member", "yes timeout"),
    "add-member": ("make a running member a voter", "member name", "timeout"),
    "remove-member": ("take away a member's vote", "member name", "timeout"),
    "replace-member": ("replace a voter with a running member", "member old new", "timeout"),
    "move-primary": ("make a voter the primary", "member name", "timeout"),
    "raise-level": ("complete an upgrade, which rules out a rollback", "member", "yes timeout"),
    "force-new-cluster": (
        "start over from one member's data, without a majority",
        "data_dir",
        "salvage yes",
    ),
}
"""The summary, operands and options of each verb."""


class _VerbParser(argparse.ArgumentParser):
    """Accepts options between the operands, although the first of those is optional."""

    _is_parsing = False

    def parse_known_args(self, args: Any = None, namespace: Any = None) -> Any:
        if self._is_parsing:  # before Python 3.12.8, the call below comes back here
            return super().parse_known_args(args, namespace)
        self._is_parsing = True
        try:
            return self.parse_known_intermixed_args(args, namespace)
        finally:
            self._is_parsing = False


def parser() -> CommandParser:
    """Return the argument parser."""
    parser = CommandParser(
        "admin",
        "Inspect, back up and repair the data of replicated objects and locks, and change which "
        "members vote on it. Without a PATH, the command finds the cluster like any other. If a "
        "member is running in the given data directory, the command sends it a request, which "
        "requires the same user or root. Otherwise it reads the files. Only `restore` and "
        "`force-new-cluster` write to a data directory, and never to one that is in use.",
        {
            0: "the command succeeded",
            EXIT_FAILED: "the command failed or was not confirmed, or `verify` found damage",
            EXIT_USAGE: "the arguments are invalid",
            EXIT_UNAVAILABLE: "`status` found that the member cannot commit, or misses a voter",
        },
    )
    verbs = parser.add_subparsers(
        dest="verb", required=True, metavar="VERB", parser_class=_VerbParser
    )
    for name, (summary, operands, options) in _VERBS.items():
        verb = verbs.add_parser(name, help=summary, description=f"{summary.capitalize()}.")
        _add_arguments(verb, operands.split(), ["json", *options.split()])
    for name, summary in list_commands("admin").items():
        verbs.add_parser(name, help=summary)  # only listed here: they have their own parsers
    parser.set_defaults(offline=False, timeout=TIMEOUT_SECONDS)
    return parser


def _add_arguments(verb: argparse.ArgumentParser, operands: list[str], options: list[str]) -> None:
    if operands[0] == "member":
        text = "data directory of a member, or a backup to inspect (default: connect as a client)"
        verb.add_argument("path", nargs="?", type=Path, metavar="PATH", help=text)
        add_location(verb.add_argument_group("connection"))
        operands = operands[1:]
    for name in operands:
        metavar, text = _OPERANDS[name]
        is_path = metavar in {"PATH", "DIR", "FILE"}
        verb.add_argument(name, type=Path if is_path else _text, metavar=metavar, help=text)
    for name in options:
        if name in _FLAGS:
            verb.add_argument(f"--{name}", action="store_true", help=_FLAGS[name])
    if "owner" in options:
        text = "the user that the member runs as (default: the owner of DIR, or of its parent)"
        verb.add_argument("--owner", type=_text, metavar="USER", help=text)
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
