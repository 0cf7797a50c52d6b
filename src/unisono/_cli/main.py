"""The `unisono` command, which imports a subcommand only when it is invoked.

When the program is started under one of the names in `TOOLS`, it acts as that Corosync tool.
"""

import gc
import os
import sys
from collections.abc import Callable, Sequence
from importlib import import_module
from pathlib import Path
from typing import Final, NamedTuple

from unisono._linux.command import run_command
from unisono._runtime.cli_arguments import EXIT_USAGE


class Command(NamedTuple):
    """A subcommand, whose module defines `run(arguments) -> int`."""

    summary: str
    module: str


COMMANDS: Final[dict[str, Command]] = {
    "demo": Command(
        "watch replication, fencing, AIS, SAM or the blackbox handle a failure",
        module=".demo.command",
    ),
    "run": Command("start a local cluster for experiments and tests", module=".run"),
    "member": Command("store objects and locks, and serve clients", module=".member.command"),
    "ready": Command("check that a member can commit", module=".member.ready"),
    "get": Command("print keys of a replicated Dict", module=".keys.get"),
    "set": Command("set a key of a replicated Dict", module=".keys.set"),
    "delete": Command("delete keys of a replicated Dict", module=".keys.delete"),
    "watch": Command("print the changes of a replicated Dict", module=".keys.watch"),
    "send": Command("send messages to a group", module=".send"),
    "listen": Command("print the messages and membership changes of a group", module=".listen"),
    "lock": Command("run a command on one node at a time", module=".lock.command"),
    "locks": Command("list locks, or break one", module=".lock.listing"),
    "status": Command("show members, links, groups and rates", module=".status"),
    "view": Command("show the cluster in a web browser", module=".watch.view"),
    "doctor": Command("check this host's daemons and suggest fixes", module=".doctor.command"),
    "reload": Command("reload the configuration on all nodes", module=".reload"),
    "keygen": Command("create a cluster key", module=".keygen"),
    "credentials": Command("create or revoke the credentials of a client", module=".credentials"),
    "keyring": Command("show or rotate the keys of a running cluster", module=".keyring"),
    "blackbox": Command("print a daemon's blackbox dump", module=".blackbox"),
    "store": Command("inspect, back up and repair replicated data", module=".store.command"),
    "pair": Command("report that the other of two nodes has been fenced", module=".pair"),
    "ais": Command(
        "inspect AIS objects, their permissions and the audit log",
        module="unisono.ais._cli.command",
    ),
    "fence": Command(
        "control virtual machines and diagnose fencing", "unisono._fencing.cli.command"
    ),
    "cmapctl": Command("read and write CMAP keys, like corosync-cmapctl", ".corosync.cmapctl"),
    "cfgtool": Command("show links or stop a daemon, like corosync-cfgtool", ".corosync.cfgtool"),
    "quorumtool": Command(
        "show votes and quorum, like corosync-quorumtool", ".corosync.quorumtool"
    ),
    "cpgtool": Command("list process groups, like corosync-cpgtool", ".corosync.cpgtool"),
    "notifyd": Command("log cluster events, like corosync-notifyd", ".corosync.notifyd"),
    "link-tools": Command(
        "create symlinks for Corosync's tools and the fencing agents", ".corosync.links"
    ),
    "metrics": Command("export metrics for Prometheus", module=".metrics.command"),
    "version": Command("print the version", module=".version"),
}
"""The subcommands, in the order of the help text."""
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
"""The module in `unisono._cli.corosync` that implements each Corosync program."""


def usage() -> str:
    """Return the top-level help text."""
    rows = "\n".join(f"  {name:<10} {command.summary}" for name, command in COMMANDS.items())
    return (
        f"usage: unisono COMMAND [ARGUMENT ...]\n\n{rows}\n\nRun `unisono COMMAND --help` for "
        "details. To start the daemon, run `unisonod`."
    )


def find_program(name: str) -> str | None:
    """Find a program next to the current interpreter or on PATH. Return None if it is missing."""
    import shutil  # slow to import: it loads all compression modules

    sibling = Path(sys.executable).parent / name
    return str(sibling) if sibling.exists() else shutil.which(name)


def _load(module: str) -> Callable[[Sequence[str]], int]:
    """Import a command module and return its `run` function.

    Imported objects live until the process exits, so garbage collection is disabled during the
    import and skips them afterwards.
    """
    gc.disable()
    run: Callable[[Sequence[str]], int] = import_module(module, "unisono._cli").run
    gc.freeze()
    gc.enable()
    return run


def _suggestion(name: str) -> str:
    from difflib import get_close_matches

    matches = get_close_matches(name, COMMANDS, n=1)
    return f"; did you mean {matches[0]!r}?" if matches else "; `unisono --help` lists all commands"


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
    return _load(command.module)(list(argv[1:]))


def main(argv: Sequence[str] | None = None) -> int:
    """Run the subcommand in `argv` (default: `sys.argv[1:]`) and return its exit status."""
    invoked_as = os.path.basename(sys.argv[0])  # noqa: PTH119  pathlib is not loaded yet
    if argv is None and invoked_as in TOOLS:
        return run_command(
            invoked_as, lambda: _load(f".corosync.{TOOLS[invoked_as]}")(sys.argv[1:])
        )
    return run_command("unisono", lambda: _run(sys.argv[1:] if argv is None else argv))


if __name__ == "__main__":
    sys.exit(main())
