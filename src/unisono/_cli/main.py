"""`unisono`: one command, sub-commands that are imported when they are called.

Invariants:  started by a name of `TOOLS`, it is that tool of Corosync.
"""

import gc
import os
import sys
from collections.abc import Callable, Sequence
from importlib import import_module
from pathlib import Path
from typing import Final, NamedTuple

from unisono._linux.command import finish
from unisono._runtime.cli_arguments import EXIT_USAGE


class Command(NamedTuple):
    """A sub-command: a module here with `run(arguments) -> int`, or a program to exec."""

    summary: str
    module: str = ""
    program: str = ""


COMMANDS: Final[dict[str, Command]] = {
    "demo": Command("kill one of three nodes and compare the replicas", module=".demo.command"),
    "run": Command("start a cluster on this machine, to try things out", module=".run"),
    "send": Command("send messages to a group", module=".send"),
    "listen": Command("print members and messages of a group", module=".listen"),
    "status": Command("show members, links, groups and rates", module=".status"),
    "view": Command("show the cluster on a page in a browser", module=".watch.view"),
    "doctor": Command("say what is wrong, and what to do", module=".doctor"),
    "reload": Command("apply the changed configuration on all nodes", module=".reload"),
    "keygen": Command("create a cluster key", module=".keygen"),
    "keyring": Command("show or rotate the keys of a running cluster", module=".keyring"),
    "blackbox": Command("print the blackbox of a daemon", module=".blackbox"),
    "ais": Command(
        "show shared objects, who may use them, and who did", module="unisono.ais._cli.command"
    ),
    "fence": Command(
        "switch virtual machines, and find out what is wrong", "unisono._fencing.cli.command"
    ),
    "cmapctl": Command("read and write the key map, as corosync-cmapctl", ".corosync.cmapctl"),
    "cfgtool": Command("show links, order a shutdown, as corosync-cfgtool", ".corosync.cfgtool"),
    "quorumtool": Command("show votes and quorum, as corosync-quorumtool", ".corosync.quorumtool"),
    "cpgtool": Command("show process groups, as corosync-cpgtool", ".corosync.cpgtool"),
    "notifyd": Command("tell of each change, as corosync-notifyd", ".corosync.notifyd"),
    "link-tools": Command(
        "provide Corosync's tools and fencing agents by their names", ".corosync.links"
    ),
    "metrics": Command("export metrics for Prometheus", module=".metrics.command"),
    "sim": Command("run the protocol in a simulator, with faults", program="unisono-sim"),
    "version": Command("print the version", module=".version"),
}
"""In the order of the help text: to try, to operate, to test."""
TOOLS: Final = {
    "corosync": "cluster_daemon",
    "corosync-blackbox": "recorder",
    "corosync-cfgtool": "cfgtool",
    "corosync-cmapctl": "cmapctl",
    "corosync-cpgtool": "cpgtool",
    "corosync-keygen": "authkey",
    "corosync-notifyd": "notifyd",
    "corosync-quorumtool": "quorumtool",
    "corosync-vqsim": "vote_simulator",
}
"""Corosync's programs, each with its module in cli.corosync."""


def usage() -> str:
    """The help text."""
    rows = "\n".join(f"  {name:<10} {command.summary}" for name, command in COMMANDS.items())
    return (
        f"usage: unisono COMMAND [ARGUMENT ...]\n\n{rows}\n\n"
        "`unisono COMMAND --help` describes a command. The daemon itself is `unisonod`."
    )


def find_program(name: str) -> str | None:
    """Path of a program of this installation, else of the search path."""
    import shutil  # loads every compressor

    beside = Path(sys.executable).with_name(name)
    return str(beside) if beside.exists() else shutil.which(name)


def _execute(name: str, arguments: Sequence[str]) -> int:
    program = find_program(name)
    if program is None:
        print(f"unisono: {name} is not installed", file=sys.stderr)
        return EXIT_USAGE
    os.execv(program, [name, *arguments])


def _load(module: str) -> Callable[[Sequence[str]], int]:
    """`run` of a module here. What is loaded stays: to look for garbage in it takes time."""
    gc.disable()
    run: Callable[[Sequence[str]], int] = import_module(module, "unisono._cli").run
    gc.freeze()
    gc.enable()
    return run


def _suggestion(name: str) -> str:
    from difflib import get_close_matches

    near = get_close_matches(name, COMMANDS, n=1)
    return f"; did you mean {near[0]!r}?" if near else "; `unisono --help` lists all commands"


def _run(argv: Sequence[str]) -> int:
    if argv[:1] == ["help"] and argv[1:]:
        argv = [argv[1], "--help"]
    if not argv or argv[0] in {"-h", "--help", "help"}:
        print(usage())
        return 0 if argv else EXIT_USAGE
    name = "version" if argv[0] in {"-V", "--version"} else argv[0]
    command = COMMANDS.get(name)
    if command is None:
        print(f"unisono: unknown command {name!r}{_suggestion(name)}", file=sys.stderr)
        return EXIT_USAGE
    if command.program:
        return _execute(command.program, argv[1:])
    return _load(command.module)(list(argv[1:]))


def main(argv: Sequence[str] | None = None) -> int:
    """Run the sub-command that `argv` (default: the process's) names; its exit status."""
    called = os.path.basename(sys.argv[0])  # noqa: PTH119  pathlib is not loaded yet
    if argv is None and called in TOOLS:
        return finish(called, lambda: _load(f".corosync.{TOOLS[called]}")(sys.argv[1:]))
    return finish("unisono", lambda: _run(sys.argv[1:] if argv is None else argv))


if __name__ == "__main__":
    sys.exit(main())
