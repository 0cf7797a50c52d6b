"""corosync-cfgtool: links, and orders to one daemon or to all.

Corosync:    tools/corosync-cfgtool.c; man page corosync-cfgtool(8).
Invariants:  a node whose state the daemon does not tell is an error, never a disconnected node.
"""

import argparse
from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import Any, Final

from unisono._base.config.directive import U32_MAX
from unisono._base.errors import ClusterError, UnisonoError
from unisono._base.wire.ipc import cfg, cfg_status, qb
from unisono._cli.corosync.nodelist import node_addresses
from unisono._cli.corosync.options import (
    Choose,
    add_shared,
    fail,
    number,
    print_json,
    tool_parser,
)
from unisono._client.key_map import KeyMap
from unisono._client.service import (
    VOTE_SECONDS_MAX,
    Service,
    error_name,
    error_number,
    insist,
)
from unisono._runtime.cli_arguments import CommandParser

SHUTDOWN_ATTEMPTS_MAX: Final = 30
REASON: Final = b"Killed by corosync-cfgtool"
KNET: Final = "knet"
"""Corosync's transport where its configuration names none; our daemon always names its own."""
_NODE: Final = number(1, U32_MAX, "The nodeid was not valid, try a positive number")


def parser() -> CommandParser:
    """The arguments."""
    parser = tool_parser(
        "cfgtool",
        "Show the links of this node, and give orders to a daemon, unisonod or corosync. Options, "
        "output and exit status are those of corosync-cfgtool(8), with these differences: the "
        "address of a link is that of this node over udp and udpu, too; -i selects a link; -H ends "
        "with 1 if the daemon does not shut down; the status is 1 if the daemon did not tell the "
        "state of a node.",
        {
            0: "done; for -s and -n also if links are down",
            1: "something failed",
            7: "-R: the configuration is invalid; other errors have their cs_error_t",
        },
    )
    add = parser.add_argument
    for short, long, action, text in (
        ("-s", "--status", "links", "show the links of this node"),
        ("-n", "--nodes", "nodes", "show the reachable nodes and the links to them"),
        ("-R", "--reload", "reload", "make all nodes read corosync.conf again"),
        ("-L", "--reopen", "reopen", "make the daemon open its log files again"),
        ("-H", "--shutdown", "shutdown", "shut the daemon of this node down"),
    ):
        add(short, long, dest="action", action="store_const", const=action, help=text)
    add("-k", "--kill", dest="node", action=Choose, const="kill", type=_NODE, metavar="NODEID",
        help="end the daemon of a node at once")  # fmt: skip
    add("-a", "--address", dest="node", action=Choose, const="address", type=_NODE,
        metavar="NODEID", help="show the addresses of a node")  # fmt: skip
    add("-b", "--brief", action="store_true", help="with -s: one character for each node")
    add("-i", "--if", dest="link", metavar="LINK", help="with -s: only this link or address")
    add("--force", action="store_true", help="with -H: whatever other programs say")
    add_shared(parser)
    return parser


# -- links -------------------------------------------------------------------------------------


class Links:
    """What the daemon says about the nodes of its list and the links to them."""

    def __init__(self, instance: str | None) -> None:
        """Ask. ClusterError."""
        with _connect(instance) as service, KeyMap(instance) as keys:
            self.transport = keys.text("totem.transport") or KNET
            self.local = service.ask(cfg.encode_local_get(), cfg.decode_local_get_reply)
            listed = [keys.number(key) for key in keys.keys("nodelist.node.") if _is_node_id(key)]
            self.nodes = {node: _ask_status(service, node) for node in sorted(filter(None, listed))}
            self._addresses = node_addresses(service, self.local)
            kinds = [(number, f"totem.interface.{number}.knet_transport") for number in range(8)]
            default = "udp" if self.transport == KNET else ""
            self.kinds = {number: keys.text(key) or default for number, key in kinds}

    @property
    def own(self) -> Mapping[int, cfg_status.Link]:
        """This node's links, seen where they lead to others: it has only one to itself."""
        others = [status.links for node, status in self.nodes.items() if node != self.local]
        return others[-1] if others else self.nodes[self.local].links

    def address(self, link: cfg_status.Link) -> str:
        """This node's end of a link; over udp and udpu, Corosync gives the other end instead."""
        return link.source if link.source in self._addresses else self._addresses[0]


def _is_node_id(key: str) -> bool:
    words = key.split(".")
    return len(words) == 4 and words[2].isdecimal() and words[3] == "nodeid"


def _ask_status(service: Service, node: int) -> cfg_status.NodeStatus:
    request = cfg_status.encode_node_status_get(node)
    status = service.ask(request, cfg_status.decode_node_status_reply)
    assert status is not None
    return status


def _show_links(given: argparse.Namespace) -> int:
    links = Links(given.instance)
    chosen = {
        number: link
        for number, link in links.own.items()
        if given.link is None or given.link in (str(number), links.address(link))
    }
    if given.json:
        print_json(_plain_links(links, chosen))
    else:
        print(f"Local node ID {links.local}, transport {links.transport}")
        for number, link in chosen.items():
            print(f"LINK ID {number} {links.kinds[number]}\n\taddr\t= {links.address(link)}")
            print("\n".join(_states(links, number, brief=given.brief)))
    return 0 if chosen else fail("No such link" if given.link else "No links")


def _states(links: Links, number: int, *, brief: bool) -> Iterator[str]:
    """The state of one link to each node."""
    if brief:
        yield "\tstatus\t= " + "".join(_letter(links, node, number) for node in links.nodes)
        return
    yield "\tstatus:"
    for node in links.nodes:
        yield f"\t\tnodeid: {node:>10}:\t{_word(links, node, number)}"


def _letter(links: Links, node: int, number: int) -> str:
    link = links.nodes[node].links.get(number)
    if node == links.local:
        return "n"
    return "0" if link is None else "3" if link.connected else "1"


def _word(links: Links, node: int, number: int) -> str:
    link = links.nodes[node].links.get(number)
    if node == links.local:
        return "localhost"
    return "connected" if link is not None and link.connected else "disconnected"


def _plain_links(links: Links, chosen: Mapping[int, cfg_status.Link]) -> dict[str, Any]:
    return {
        "node_id": links.local,
        "transport": links.transport,
        "links": {
            number: {
                "address": links.address(link),
                "nodes": {node: _word(links, node, number) for node in links.nodes},
            }
            for number, link in chosen.items()
        },
    }


def _show_nodes(given: argparse.Namespace) -> int:
    links = Links(given.instance)
    shown = {
        node: status
        for node, status in links.nodes.items()
        if status.reachable and node != links.local
    }
    if given.json:
        nodes = {node: _plain_node(status) for node, status in shown.items()}
        print_json({"node_id": links.local, "transport": links.transport, "reachable": nodes})
        return 0
    print(f"Local node ID {links.local}, transport {links.transport}")
    for node, status in shown.items():
        flags = [name for name in ("remote", "external") if getattr(status, name)]
        print(" ".join([f"nodeid: {node} reachable", *flags]))
        for place, link in status.links.items():
            states = [" connected"] * link.connected + [" dynconnected"] * link.dynamic
            path = "->".join(filter(None, (link.source, link.destination)))
            kind = links.kinds[place]
            print(f"   LINK: {place} {kind} ({path}) enabled{''.join(states)} mtu: {link.mtu}")
        print()
    return 0


def _plain_node(status: cfg_status.NodeStatus) -> dict[str, Any]:
    names = ("source", "destination", "connected", "mtu")
    links = {
        number: {name: getattr(link, name) for name in names}
        for number, link in status.links.items()
    }
    return {"remote": status.remote, "external": status.external, "links": links}


# -- orders ------------------------------------------------------------------------------------


class Unreachable(UnisonoError):
    """No connection to the CFG service."""


def _connect(instance: str | None, *, named: bool = False) -> Service:
    """The CFG service; of its errors, some actions print the name and some the number."""
    try:
        return Service("cfg", instance)
    except ClusterError as error:
        shown = error_name(error) if named else error_number(error)
        text = f"Could not initialize corosync configuration API error {shown}"
        raise Unreachable(text) from error


def _reload(given: argparse.Namespace) -> int:
    _tell(given, "Reloading corosync.conf...")
    request = qb.encode_request(cfg.Request.RELOAD_CONFIG)
    if status := _order(given, request, "Could not reload configuration."):
        return status
    _tell(given, "Done")
    return 0


def _reopen(given: argparse.Namespace) -> int:
    request = qb.encode_request(cfg.Request.REOPEN_LOG_FILES)
    return _order(given, request, "Could not reopen corosync logging files.")


def _order(given: argparse.Namespace, request: bytes, complaint: str) -> int:
    """An order whose failure has the error's number as its exit status."""
    with _connect(given.instance, named=True) as service:
        try:
            service.order(request, VOTE_SECONDS_MAX)
        except ClusterError as error:
            fail(f"{complaint} Error {error_name(error)}")
            return error_number(error)
    return 0


def _shut_down(given: argparse.Namespace) -> int:
    flag = cfg.ShutdownFlag.REGARDLESS if given.force else cfg.ShutdownFlag.REQUEST
    with _connect(given.instance) as service:
        _tell(given, "Shutting down corosync")
        request = cfg.encode_tryshutdown(flag)
        try:
            insist(lambda: service.order(request, VOTE_SECONDS_MAX), SHUTDOWN_ATTEMPTS_MAX)
        except ClusterError as error:
            return fail(f"Could not shutdown (error = {error_number(error)})")
    return 0


def _kill(given: argparse.Namespace) -> int:
    _tell(given, f"Killing node {given.node}")
    with _connect(given.instance) as service:
        try:
            service.order(cfg.encode_killnode(given.node, REASON))
        except ClusterError as error:
            return fail(f"Could not kill node (error = {error_name(error)})")
    return 0


def _show_addresses(given: argparse.Namespace) -> int:
    with _connect(given.instance) as service:
        try:
            addresses = node_addresses(service, given.node)
        except ClusterError:
            return fail(f"Could not get node address for nodeid {given.node}")
    if given.json:
        print_json(addresses)
    else:
        print(" ".join(addresses))
    return 0


def _tell(given: argparse.Namespace, text: str) -> None:
    """What happens, for a person."""
    if not given.json:
        print(text, flush=True)


_ACTIONS: Final[dict[str, Callable[[argparse.Namespace], int]]] = {
    "links": _show_links,
    "nodes": _show_nodes,
    "reload": _reload,
    "reopen": _reopen,
    "shutdown": _shut_down,
    "kill": _kill,
    "address": _show_addresses,
}


def run(arguments: Sequence[str]) -> int:
    """Do what the arguments say."""
    command = parser()
    given = command.parse_args(arguments)
    if not given.action:
        command.error("say what to do, for example -s; --help lists all options")
    try:
        return _ACTIONS[given.action](given)
    except UnisonoError as error:
        return fail(str(error), as_json=given.json)
