"""The arguments of `unisono member`."""

import argparse
import gc
import math
import os
import pwd
import re
from collections.abc import Mapping, Sequence
from functools import partial
from pathlib import Path
from typing import Final

from unisono._base.config.grammar import resembles
from unisono._base.errors import UnisonoError
from unisono._base.limits import NODES_MAX
from unisono._os.command import (
    EXIT_FAILED,
    EXIT_REFUSED,
    CommandParser,
    add_instance,
    between,
    report_error,
)
from unisono.store.client.member_options import DEFAULT_NAMESPACE
from unisono.store.commands.member.stop_signals import StopSignals
from unisono.store.wire.addresses import is_tcp

VARIABLE_PREFIX: Final = "UNISONO_MEMBER_"
DAEMON_VARIABLE: Final = f"{VARIABLE_PREFIX}DAEMON"
SECONDS_MAX: Final = 86_400.0
DEFAULTS: Final = {"name": "default", "namespace": DEFAULT_NAMESPACE, "timeout": math.inf}
"""Applied last, so that an option that is None can be taken from the environment."""
_RING_OPTIONS: Final = ("name", "listen", "advertise", "peers", "failover_timeout")
_PLACING_OPTIONS: Final = ("peers", "listen", "size", "daemon", "namespace", "data_dir", "key_file")
"""Without one of these, a member may start a store of its own, or join another one."""
_LIKE_VARIABLE: Final = re.compile("UNISONO_(?:MEMBERS?_)?(.*)", re.IGNORECASE)
_STRAY_TEXT: Final = re.compile(r"""^["']|(^|\s)#|\r""")
"""Quotes, comments and line endings, which systemd or Docker leave in a file's values."""
_BOOLEANS: Final = {"1": True, "true": True, "yes": True, "0": False, "false": False, "no": False}
DESCRIPTION: Final = (
    "Run a member that stores replicated objects and locks, and serves them to clients. Without "
    "options, it is a single node for development: it stores its data in ~/.local/state/unisono, "
    "and listens on a private Unix socket whose URL is a plain `unix:`. Every option can also be "
    f"set in the environment, as in {VARIABLE_PREFIX}DATA_DIR for --data-dir; separate the items "
    "of a list with commas or spaces. UNISONO_KEY may hold the key in place of --key-file."
)


def parser() -> CommandParser:
    """Build the argument parser."""
    parser = CommandParser(
        "member",
        DESCRIPTION,
        {
            0: "stopped by SIGTERM or SIGINT",
            EXIT_FAILED: "the member could not start, or its replica has failed",
            EXIT_REFUSED: "the member cannot use its data directory or join its cluster until an "
            "administrator intervenes, for example because of a version mismatch",
        },
    )
    _add_cluster(parser.add_argument_group("cluster"))
    daemon = parser.add_argument_group("on top of a daemon")
    daemon.add_argument(
        "--daemon",
        action="store_true",
        default=None,
        help="use the ring of the local daemon, and serve the programs that connect to that "
        f"daemon; {DAEMON_VARIABLE}=auto does so unless --peers or --listen is set",
    )
    add_instance(daemon)
    daemon.add_argument(
        "--admit",
        metavar="USER",
        help="instead of running a member, let USER connect to the daemon until that restarts; "
        "this needs root, and does nothing without --daemon",
    )
    daemon.add_argument(
        "--derive-key",
        action="store_true",
        help="with --admit: also give USER the default key, unless another one is configured",
    )
    daemon.add_argument(
        "--insecure",
        action="store_true",
        default=None,
        help="run without a key, so that every user of any node's daemon can read and change the "
        "data",
    )
    _add_data(parser.add_argument_group("data"))
    _add_clients(parser.add_argument_group("clients"))
    parser.add_argument(
        "--json", action="store_true", default=None, help="print and log one JSON object per line"
    )
    return parser


def _add_cluster(group: argparse._ArgumentGroup) -> None:
    group.add_argument("--name", metavar="NAME", help="name of the cluster (default: default)")
    group.add_argument(
        "--peers", nargs="+", action="extend", metavar="HOST:PORT", help="addresses of all members"
    )
    group.add_argument(
        "--listen",
        metavar="HOST:PORT",
        help="address to bind for the other members (default: this host's entry in --peers)",
    )
    group.add_argument(
        "--advertise",
        metavar="HOST:PORT",
        help="address at which the other members reach this one, if it differs from --listen",
    )
    group.add_argument(
        "--size",
        type=between(1, NODES_MAX, int),
        metavar="N",
        help="number of members (default: that of --peers, or of the daemon's nodes)",
    )
    group.add_argument(
        "--key-file",
        type=Path,
        metavar="FILE",
        help="the cluster's key; created if missing, except with --daemon (default with --daemon: "
        "unisono-member.key beside corosync.conf, derived from the authkey if missing)",
    )
    group.add_argument(
        "--failover-timeout",
        type=between(0.0, SECONDS_MAX, float),
        metavar="SECONDS",
        help="how long a member may be silent before the others continue without it (default: 0.4)",
    )
    group.add_argument(
        "--timeout",
        type=between(0.1, SECONDS_MAX, float),
        metavar="SECONDS",
        help="how long to wait for name resolution and for the ring at start-up "
        "(default: no limit)",
    )


def _add_data(group: argparse._ArgumentGroup) -> None:
    group.add_argument(
        "--data-dir",
        type=Path,
        metavar="DIR",
        help="store the data here; required with several --peers (default: a directory for each "
        "--name and --namespace in $XDG_STATE_HOME/unisono or ~/.local/state/unisono)",
    )
    group.add_argument(
        "--namespace",
        metavar="NAME",
        help=f"separates applications that share a cluster (default: {DEFAULT_NAMESPACE})",
    )


def _add_clients(group: argparse._ArgumentGroup) -> None:
    group.add_argument(
        "--serve",
        nargs="+",
        action="extend",
        metavar="ADDRESS",
        help="accept clients on unix:PATH, or on HOST:PORT with TLS (default: the current user's "
        "private socket)",
    )
    for kind in ("user", "group"):
        group.add_argument(
            f"--allow-{kind}",
            nargs="+",
            action="extend",
            metavar=kind.upper(),
            help=f"also admit this {kind} on Unix sockets, to read and write everything; append "
            ":read=PREFIX, :write=PREFIX or :admin[=PREFIX] to grant only that",
        )
    group.add_argument(
        "--probe",
        metavar="ADDRESS:PORT",
        help="serve /metrics, /readyz and /livez over HTTP on this numeric address",
    )
    group.add_argument(
        "--probe-queue-names",
        action="store_true",
        default=None,
        help="add each queue's figures to /metrics, which reveals its name without authentication",
    )


def parse(arguments: Sequence[str], environment: Mapping[str, str]) -> argparse.Namespace:
    """Return the options. Those on the command line take precedence over the environment."""
    command_parser = parser()
    given = command_parser.parse_args(arguments)
    if is_automatic := environment.get(DAEMON_VARIABLE, "").lower() == "auto":
        environment = {**environment, DAEMON_VARIABLE: ""}
    inherited: list[str] = []
    for action in command_parser._actions:
        if getattr(given, action.dest, False) is None:
            inherited += _read_variable(command_parser, action, environment)
    options = command_parser.parse_args([*inherited, *arguments])
    options.peers = [peer for each in options.peers or () for peer in each.split(",")]
    # Without addresses, each node of a cluster would form a store of its own and grant every lock.
    # So this must not depend on whether a daemon is running at the moment, either.
    if is_automatic and not (options.peers or options.listen):
        options.daemon = True
    _refuse_misspelt_variables(command_parser, options, environment)
    has_key = options.key_file or environment.get("UNISONO_KEY")
    if options.daemon:
        for name in _RING_OPTIONS:
            if getattr(options, name) not in (None, []):
                remedy = f": set --peers, or {DAEMON_VARIABLE}=false" if is_automatic else ""
                option = f"--{name.replace('_', '-')}"
                command_parser.error(f"{option} cannot be used with --daemon{remedy}")
        if options.insecure and (has_key or options.allow_user or options.allow_group):
            command_parser.error(
                "--insecure cannot be used with a key or an access list: it lets any user of the "
                "daemon run a replica"
            )
    elif options.instance or options.insecure:
        command_parser.error(f"--{'instance' if options.instance else 'insecure'} needs --daemon")
    elif (options.name or "").startswith(("daemon:", "/")):
        command_parser.error(f"--name {options.name} looks like a daemon's URL: use --daemon")
    elif (options.size or len(options.peers)) > 1 and not has_key:
        command_parser.error("a cluster with several members needs --key-file or UNISONO_KEY")
    if any(map(is_tcp, options.serve or ())) and not has_key:
        command_parser.error("--serve HOST:PORT needs --key-file or UNISONO_KEY")
    if options.derive_key and not options.admit:
        command_parser.error("--derive-key needs --admit")
    options.has_default_key = bool(options.daemon and not (has_key or options.insecure))
    if options.probe in (options.serve or ()):
        command_parser.error("--probe and --serve need different addresses")
    if (options.size or len(options.peers)) > 1 and not options.data_dir:
        command_parser.error("a cluster with several members needs --data-dir")
    for name, value in DEFAULTS.items():
        if getattr(options, name) is None:
            setattr(options, name, value)
    return options


def _refuse_misspelt_variables(
    command_parser: CommandParser, options: argparse.Namespace, environment: Mapping[str, str]
) -> None:
    """Other unknown names pass, since Kubernetes sets some for a Service called unisono-member."""
    known = {VARIABLE_PREFIX + each.dest.upper() for each in command_parser._actions}
    unset = [name for name in _PLACING_OPTIONS if not getattr(options, name)]
    for variable, text in environment.items():
        if text and variable not in known and (match := _LIKE_VARIABLE.search(variable)):
            for name in filter(partial(resembles, match[1]), unset):
                meant = VARIABLE_PREFIX + name.upper()
                command_parser.error(f"unknown variable {variable!r}: did you mean {meant}?")


def _read_variable(
    command_parser: CommandParser, action: argparse.Action, environment: Mapping[str, str]
) -> list[str]:
    """Return the arguments that correspond to an option's environment variable."""
    option = action.option_strings[-1]
    variable = VARIABLE_PREFIX + option.removeprefix("--").replace("-", "_").upper()
    if not (text := environment.get(variable)):
        return []
    if _STRAY_TEXT.search(text):
        command_parser.error(
            f"{variable}: expected a value without quotes, a comment or a carriage return, got "
            f"{text!r}"
        )
    if action.nargs == 0:
        if text.lower() not in _BOOLEANS:
            command_parser.error(f"{variable}: expected true or false, got {text!r}")
        return [option] if _BOOLEANS[text.lower()] else []
    values = text.replace(",", " ").split() if action.nargs else [text]
    return [f"{option}={value}" for value in values]


def _admit(user: str, instance: Path | None, *, derives_key: bool) -> int:
    """Grant access through CMAP, so that no file has to be edited and no daemon reloaded."""
    from unisono.engine.client.cmap_client import TYPE_NAMES, CmapClient, Value
    from unisono.engine.client.instance import find_instance
    from unisono.engine.wire.stream_protocol import MEMBER_GRANT_PREFIX
    from unisono.store.commands.member.default_key import ensure_key

    try:
        account = pwd.getpwnam(user)
    except KeyError:
        parser().error(f"--admit: unknown user {user!r}")
    directory, status = find_instance(instance), 0
    try:
        if derives_key:
            ensure_key(directory, account)
    except UnisonoError as error:  # a store that is being upgraded runs without it
        status = report_error("member", f"cannot derive a key: {error}", as_json=False)
    try:
        with CmapClient(directory) as cmap:
            for prefix in MEMBER_GRANT_PREFIX, "uidgid.uid.":
                cmap.set(f"{prefix}{account.pw_uid}", Value(TYPE_NAMES["u8"], b"\1"))
    except UnisonoError as error:
        return report_error("member", f"cannot let the daemon admit {user}: {error}", as_json=False)
    return status


def run(arguments: Sequence[str]) -> int:
    """Run the member until it is stopped, and return the exit status."""
    options = parse(arguments, os.environ)
    if options.admit:
        derives_key = options.derive_key and options.has_default_key
        return (
            _admit(options.admit, options.instance, derives_key=derives_key)
            if options.daemon
            else 0
        )
    signals = StopSignals()
    gc.disable()
    from unisono.store.commands.member.service import (
        serve,  # --help should not wait for these imports
    )

    gc.freeze()  # or every full collection would pause the member to visit all of its code
    gc.enable()
    status = serve(options, signals)
    if signals.was_received:  # the deadline's thread cannot run while the interpreter shuts down
        os._exit(status)
    return status
