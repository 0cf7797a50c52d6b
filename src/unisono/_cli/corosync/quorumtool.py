"""`corosync-quorumtool`: show quorum, votes and members, or change votes.

With `-s`, the exit status is 0 only in a quorate partition. With a command that changes votes, it
is 0 only if the change was made. See tools/corosync-quorumtool.c and corosync-quorumtool(8).
"""

import argparse
import time
from collections.abc import Callable, Iterator, Sequence
from typing import Any, Final

from unisono._base.config.directive import U32_MAX
from unisono._base.errors import UnisonoError
from unisono._base.version import VERSION
from unisono._base.wire.ipc import votequorum
from unisono._base.wire.ipc.votequorum import InfoFlag
from unisono._cli.corosync.options import (
    Choose,
    add_shared,
    fail,
    number,
    print_json,
    tool_parser,
)
from unisono._cli.corosync.quorum_view import (
    VOTES_PROVIDER,
    Addresses,
    Node,
    QuorumServices,
    QuorumView,
)
from unisono._client.service import Service, naming
from unisono._runtime.cli_arguments import CommandParser

EXIT_NOT_QUORATE: Final = 2
VOTES_MAX: Final = 0x7FFF_FFFF
_EXPECTED: Final = number(
    1, VOTES_MAX, "New expected votes value was not valid, try a positive number"
)
_VOTES: Final = number(0, VOTES_MAX, "New votes value was not valid, try a positive number or zero")
_NODE: Final = number(1, U32_MAX, "The nodeid was not valid, try a positive number")
_FLAGS: Final = {
    InfoFlag.TWO_NODE: "2Node",
    InfoFlag.QUORATE: "Quorate",
    InfoFlag.WAIT_FOR_ALL: "WaitForAll",
    InfoFlag.LAST_MAN_STANDING: "LastManStanding",
    InfoFlag.AUTO_TIE_BREAKER: "AutoTieBreaker",
    InfoFlag.ALLOW_DOWNSCALE: "AllowDownscale",
    InfoFlag.QDEVICE_REGISTERED: "Qdevice",
}
_ORDERS: Final[dict[str, Callable[[Node], Any] | None]] = {
    "a": None,
    "i": lambda node: node.node_id,
    "n": lambda node: node.name,
}


def parser() -> CommandParser:
    """Build the argument parser."""
    parser = tool_parser(
        "quorumtool",
        "Show quorum, votes and members, or change votes. Options, output and exit status match "
        "corosync-quorumtool(8), except that the tool prints nothing and exits with 1 if the "
        "daemon does not report the votes or address of a member.",
        {
            0: "success; for -s, this node is in a quorate partition",
            1: "the operation failed",
            EXIT_NOT_QUORATE: "-s: this partition is not quorate",
        },
        "status",
    )
    add = parser.add_argument
    for flag, action, text in (
        ("-s", "status", "show quorum, votes and members (default)"),
        ("-l", "nodes", "show members"),
        ("-m", "monitor", "show the status after every change"),
        ("-f", "unregister", "unregister the quorum device from this node, which may lose quorum"),
        ("-V", "version", "print the version"),
    ):
        add(flag, dest="action", action="store_const", const=action, help=text)
    add("-e", dest="expected", action=Choose, const="expect", type=_EXPECTED, metavar="VOTES",
        help="change the expected votes of the cluster")  # fmt: skip
    add("-v", dest="votes", action=Choose, const="vote", type=_VOTES, metavar="VOTES",
        help="change the votes of a node")  # fmt: skip
    add(
        "-n",
        dest="node",
        type=_NODE,
        metavar="NODEID",
        help="with -v: node to change (default: the local node)",
    )
    add("-a", dest="every", action="store_true", help="show all addresses of each node")
    add("-i", dest="numeric", action="store_true", help="show addresses instead of names")
    add("-p", dest="parsable", action="store_true", help="always show the Qdevice column")
    add("-H", dest="hexadecimal", action="store_true", help="show node IDs in hexadecimal")
    add("-o", dest="order", metavar="ORDER", default="a",
        help="sort nodes by address (a, the default), node ID (i) or name (n)")  # fmt: skip
    add_shared(parser)
    return parser


# -- text --------------------------------------------------------------------------------------


def describe(view: QuorumView, given: argparse.Namespace) -> Iterator[str]:
    """Yield the lines of the `-s` output."""
    own = view.own
    yield from _heading("Quorum information")
    yield _row("Date", time.ctime())
    yield _row("Quorum provider", view.provider or "Not configured")
    yield _row("Nodes", len(view.nodes))
    yield _row("Node ID", _node_id(view.local, given).strip())
    rep, seq = view.ring
    yield _row("Ring ID", f"{rep}.{seq:x}" if own else f"{seq:x}")
    yield _row("Quorate", "Yes" if view.quorate else "No")
    if own is not None:
        yield ""
        yield from _heading("Votequorum information")
        yield _row("Expected votes", own.expected_votes)
        yield _row("Highest expected", own.highest_expected)
        yield _row("Total votes", own.total_votes)
        blocked = " " if own.flags & InfoFlag.QUORATE else "Activity blocked"
        yield _row("Quorum", f"{own.quorum} {blocked}")
        yield _row("Flags", "".join(f"{name} " for name in flag_names(own)))
    yield from describe_nodes(view, given)


def describe_nodes(view: QuorumView, given: argparse.Namespace) -> Iterator[str]:
    """Yield the lines of the membership table."""
    has_votes = view.own is not None
    devices = [node.info for node in view.nodes if node.info and _has_device(node.info)]
    has_column = has_votes and (bool(devices) or given.parsable)
    names = ["Nodeid", *["Votes"] * has_votes, *["Qdevice"] * has_column]
    yield ""
    yield from _heading("Membership information")
    yield "".join(f"{name:>10} " for name in names) + "Name"
    for node in in_order(view.nodes, given.order):
        cells = [_node_id(node.node_id, given)]
        if node.info:
            cells += [str(node.info.votes), *[_device_state(node.info)] * has_column]
        mark = " (local)" if node.node_id == view.local else ""
        yield "".join(f"{cell:>10} " for cell in cells) + node.name + mark
    if devices and view.own:
        yield _device_row(view.own if _has_device(view.own) else devices[0], view.own, given)


def in_order(nodes: Sequence[Node], order: str) -> list[Node]:
    """Sort nodes for the `-o` option. The daemon already lists them by address."""
    key = _ORDERS[order]
    return list(nodes) if key is None else sorted(nodes, key=key)


def flag_names(info: votequorum.Info) -> list[str]:
    """Return the names of the votequorum flags that are set for a node."""
    return [name for flag, name in _FLAGS.items() if info.flags & flag]


def _heading(text: str) -> Iterator[str]:
    yield text
    yield "-" * len(text)


def _row(label: str, value: object) -> str:
    return f"{label + ':':<18}{value}"


def _node_id(node: int, given: argparse.Namespace) -> str:
    return f"0x{node:08x}" if given.hexadecimal else str(node)


def _has_device(info: votequorum.Info) -> bool:
    return bool(info.flags & InfoFlag.QDEVICE_REGISTERED)


def _device_state(info: votequorum.Info) -> str:
    if not _has_device(info):
        return "NR"
    flags = info.flags
    return ",".join(
        (
            "A" if flags & InfoFlag.QDEVICE_ALIVE else "NA",
            "V" if flags & InfoFlag.QDEVICE_CAST_VOTE else "NV",
            "MW" if flags & InfoFlag.QDEVICE_MASTER_WINS else "NMW",
        )
    )


def _device_row(info: votequorum.Info, own: votequorum.Info, given: argparse.Namespace) -> str:
    """Format the quorum device's row, with the votes that it casts for the local node."""
    casts = bool(own.flags & InfoFlag.QDEVICE_CAST_VOTE)
    votes = info.device_votes if casts else 0
    name = info.device_name.decode(errors="replace")
    left = "" if casts else f" (votes {info.device_votes})"
    return f"{_node_id(0, given):>10} {votes:>10} {'':10} {name}{left}"


def plain(view: QuorumView, order: str) -> dict[str, Any]:
    """Convert a view for JSON output."""
    own = view.own
    names = ("expected_votes", "highest_expected", "total_votes", "quorum")
    votes = own and {name: getattr(own, name) for name in names} | {"flags": flag_names(own)}
    nodes = []
    for node in in_order(view.nodes, order):
        facts: dict[str, Any] = {"node_id": node.node_id, "name": node.name}
        if node.info:
            facts |= {"votes": node.info.votes, "device": _device_state(node.info)}
        nodes.append(facts)
    return {
        "provider": view.provider,
        "node_id": view.local,
        "quorate": view.quorate,
        "ring": list(view.ring),
        "votequorum": votes,
        "nodes": nodes,
    }


# -- actions -----------------------------------------------------------------------------------


def _show(given: argparse.Namespace, services: QuorumServices) -> int:
    """Run the `-s`, `-l` or `-m` action and return the exit status."""
    addresses = Addresses(numeric=given.numeric, every=given.every)
    follow = given.action == "monitor"
    status = 0
    for view in services.views(follow=follow, addresses=addresses):
        if given.json:
            print_json(plain(view, given.order), indent=None if follow else 2)
        elif given.action == "nodes":
            print("\n".join(describe_nodes(view, given)))
        else:
            print("\n".join(describe(view, given)) + "\n" * follow, flush=True)
        status = 0 if view.quorate or given.action == "nodes" else EXIT_NOT_QUORATE
    return status


def _expect(given: argparse.Namespace, votes: Service, _: int) -> None:
    with naming("Unable to set expected votes: "):
        votes.order(votequorum.encode_setexpected(given.expected))


def _vote(given: argparse.Namespace, votes: Service, local: int) -> None:
    node = given.node or local
    with naming(f"Unable to set votes {given.votes} for nodeid: {node}: "):
        votes.order(votequorum.encode_setvotes(given.votes, node))


def _unregister(_: argparse.Namespace, votes: Service, local: int) -> None:
    with naming("Unable to get quorum device info: "):
        info = votes.ask(votequorum.encode_getinfo(local), votequorum.decode_getinfo_reply)
    if info is not None and _has_device(info):
        kind = votequorum.Request.QDEVICE_UNREGISTER
        with naming("Unable to unregister quorum device: "):
            votes.order(votequorum.encode_device_name(kind, info.device_name))


_CHANGES: Final = {"expect": _expect, "vote": _vote, "unregister": _unregister}


def run(arguments: Sequence[str]) -> int:
    """Run the selected action and return the exit status."""
    given = parser().parse_args(arguments)
    if given.action == "version":
        print(f"corosync-quorumtool version: {VERSION} (Unisono)")
        return 0
    if given.order not in _ORDERS:
        return fail("Invalid ordering option. valid orders are a(address), i(node ID) or n(name)")
    try:
        with QuorumServices(given.instance) as services:
            change = _CHANGES.get(given.action)
            if change is None:
                return _show(given, services)
            if services.votes is None:
                return fail(f"Cannot change votes: quorum.provider is not {VOTES_PROVIDER}")
            change(given, services.votes, services.local)
    except UnisonoError as error:
        return fail(str(error), as_json=given.json)
    return 0
