"""`corosync-cfgtool`: show link status and send administrative commands.

If the daemon does not report the state of a node, the tool fails instead of showing that node as
disconnected. See tools/corosync-cfgtool.c and corosync-cfgtool(8).
"""

import argparse
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from typing import Any, Final

from unisono._base.errors import ClusterError, CsError, UnisonoError
from unisono._os.command import CommandParser
from unisono.engine.client.cfg_client import node_addresses
from unisono.engine.client.cmap_client import CmapClient
from unisono.engine.client.service import (
    VOTE_SECONDS_MAX,
    Service,
    error_name,
    error_number,
    retry_try_again,
)
from unisono.engine.commands.options import (
    SelectAction,
    add_common_options,
    fail,
    parse_node_id,
    print_json,
    tool_parser,
)
from unisono.engine.wire.ipc import cfg, qb

SHUTDOWN_ATTEMPTS_MAX: Final = 30
KILL_REASON: Final = b"Killed by corosync-cfgtool"
KNET: Final = "knet"
"""Corosync's default transport. unisonod always sets `totem.transport` explicitly."""


def parser() -> CommandParser:
    """Build the argument parser."""
    parser = tool_parser(
        "corosync cfgtool",
        "Show the links of this node, or send an administrative command to unisonod or corosync. "
        "Options, output and exit status match corosync-cfgtool(8), with these differences: "
        "links show the local address with udp and udpu as well; -i selects a link; and the exit "
        "status is 1 if -H fails to shut the daemon down or if the daemon does not report the "
        "state of a node.",
        {
            0: "success; for -s and -n, even if links are down",
            1: "the operation failed",
            7: "-R: the configuration is invalid; other errors exit with their cs_error_t value",
        },
    )
    add = parser.add_argument
    for short, long, action, text in (
        ("-s", "--status", "links", "show the links of this node"),
        ("-n", "--nodes", "nodes", "show the reachable nodes and the links to them"),
        ("-R", "--reload", "reload", "reload corosync.conf on all nodes"),
        ("-L", "--reopen", "reopen", "reopen the daemon's log files"),
        ("-H", "--shutdown", "shutdown", "shut down the daemon on this node"),
    ):
        add(short, long, dest="action", action="store_const", const=action, help=text)
    add("-k", "--kill", dest="node", action=SelectAction, const="kill", type=parse_node_id,
        metavar="NODEID", help="stop the daemon on a node immediately")  # fmt: skip
    add("-a", "--address", dest="node", action=SelectAction, const="address", type=parse_node_id,
        metavar="NODEID", help="show the addresses of a node")  # fmt: skip
    add("-b", "--brief", action="store_true", help="with -s: print one character per node")
    add(
        "-i",
        "--if",
        dest="link",
        metavar="LINK",
        help="with -s: show only this link number or address",
    )
    add("--force", action="store_true", help="with -H: shut down even if a client vetoes it")
    add_common_options(parser)
    return parser


# -- links -------------------------------------------------------------------------------------


class Links:
    """A snapshot of the configured nodes and the links to them."""

    def __init__(self, instance: str | None) -> None:
        """Query the daemon. Raises UnisonoError on failure."""
        with _connect(instance) as service, CmapClient(instance) as keys:
            self.transport = keys.text("totem.transport") or KNET
            self.local = service.query(cfg.encode_local_get(), cfg.decode_local_get_reply)
            node_ids = [keys.number(key) for key in keys.keys("nodelist.node.") if _is_node_id(key)]
            self.nodes = {
                node: _query_node_status(service, node) for node in sorted(filter(None, node_ids))
            }
            self._addresses = node_addresses(service, self.local)
            default = "" if self.transport in ("udp", "udpu") else "udp"
            self.link_transports = {
                number: keys.text(f"totem.interface.{number}.knet_transport") or default
                for number in {number for node in self.nodes.values() for number in node.links}
            }

    @property
    def local_links(self) -> Mapping[int, cfg.Link]:
        """The local links, read from a remote node's entry: the local entry lists only one."""
        others = [status.links for node, status in self.nodes.items() if node != self.local]
        return others[-1] if others else self.nodes[self.local].links

    def address(self, link: cfg.Link) -> str:
        """Return a link's local address. With udp and udpu, Corosync reports the remote one."""
        return link.source if link.destination else self._addresses[0]


def _is_node_id(key: str) -> bool:
    words = key.split(".")
    return len(words) == 4 and words[2].isdecimal() and words[3] == "nodeid"


def _query_node_status(service: Service, node: int) -> cfg.NodeStatus:
    request = cfg.encode_node_status_get(node)
    status = service.query(request, cfg.decode_node_status_reply)
    assert status is not None
    return status


def _show_links(options: argparse.Namespace) -> int:
    links = Links(options.instance)
    selected = {
        number: link
        for number, link in links.local_links.items()
        if options.link is None or options.link in (str(number), links.address(link))
    }
    if options.json:
        print_json(_links_to_json(links, selected))
    else:
        print(f"Local node ID {links.local}, transport {links.transport}")
        for number, link in selected.items():
            print(
                f"LINK ID {number} {links.link_transports[number]}\n\taddr\t= {links.address(link)}"
            )
            print("\n".join(_format_link_states(links, number, brief=options.brief)))
    return (
        0
        if selected
        else fail(f"No such link: {options.link}" if options.link else "No links are configured")
    )


def _format_link_states(links: Links, number: int, *, brief: bool) -> Iterator[str]:
    """Yield the lines that show the state of link `number` to every node."""
    if brief:
        yield "\tstatus\t= " + "".join(_link_code(links, node, number) for node in links.nodes)
        return
    yield "\tstatus:"
    for node in links.nodes:
        yield f"\t\tnodeid: {node:>10}:\t{_link_state(links, node, number)}"


def _link_code(links: Links, node: int, number: int) -> str:
    link = links.nodes[node].links.get(number)
    if node == links.local:
        return "n"
    return "0" if link is None else "3" if link.connected else "1"


def _link_state(links: Links, node: int, number: int) -> str:
    link = links.nodes[node].links.get(number)
    if node == links.local:
        return "localhost"
    return "connected" if link is not None and link.connected else "disconnected"


def _links_to_json(links: Links, selected: Mapping[int, cfg.Link]) -> dict[str, Any]:
    return {
        "node_id": links.local,
        "transport": links.transport,
        "links": {
            number: {
                "address": links.address(link),
                "nodes": {node: _link_state(links, node, number) for node in links.nodes},
            }
            for number, link in selected.items()
        },
    }


def _show_nodes(options: argparse.Namespace) -> int:
    links = Links(options.instance)
    reachable_nodes = {
        node: status
        for node, status in links.nodes.items()
        if status.reachable and node != links.local
    }
    if options.json:
        nodes = {node: _node_to_json(status) for node, status in reachable_nodes.items()}
        print_json({"node_id": links.local, "transport": links.transport, "reachable": nodes})
        return 0
    print(f"Local node ID {links.local}, transport {links.transport}")
    for node, status in reachable_nodes.items():
        flags = [name for name in ("remote", "external") if getattr(status, name)]
        print(" ".join([f"nodeid: {node} reachable", *flags]))
        for link_number, link in status.links.items():
            states = [" connected"] * link.connected + [" dynconnected"] * link.dynamic
            path = "->".join(filter(None, (link.source, link.destination)))
            kind = links.link_transports[link_number]
            print(
                f"   LINK: {link_number} {kind} ({path}) enabled{''.join(states)} mtu: {link.mtu}"
            )
        print()
    return 0


def _node_to_json(status: cfg.NodeStatus) -> dict[str, Any]:
    names = ("source", "destination", "connected", "mtu")
    links = {
        number: {name: getattr(link, name) for name in names}
        for number, link in status.links.items()
    }
    return {"remote": status.remote, "external": status.external, "links": links}


# -- commands --------------------------------------------------------------------------------------


class ServiceUnavailableError(UnisonoError):
    """The connection to the CFG service failed."""


def _connect(instance: str | None, *, use_error_name: bool = False) -> Service:
    """Connect to the CFG service.

    Depending on the action, the original tool reports a failure by error name or by number. Set
    `use_error_name` to get the name.
    """
    try:
        return Service("cfg", instance)
    except ClusterError as error:
        detail = error_name(error) if use_error_name else error_number(error)
        text = f"Could not initialize corosync configuration API error {detail}"
        raise ServiceUnavailableError(text) from error


def _reload(options: argparse.Namespace) -> int:
    _log(options, "Reloading corosync.conf...")
    request = qb.encode_request(cfg.Request.RELOAD_CONFIG)
    if status := _send_command(options, request, "Could not reload configuration."):
        with suppress(UnisonoError), CmapClient(options.instance) as keys:
            if status == CsError.INVALID_PARAM and (
                reason := keys.text("config.reload_error_message")
            ):
                fail(reason)
        return status
    with suppress(UnisonoError), CmapClient(options.instance) as keys:
        if pending := keys.text("config.awaiting_restart"):
            _log(options, f"Awaiting a restart: {pending}")
    _log(options, "Done")
    return 0


def _reopen(options: argparse.Namespace) -> int:
    request = qb.encode_request(cfg.Request.REOPEN_LOG_FILES)
    return _send_command(options, request, "Could not reopen corosync logging files.")


def _send_command(options: argparse.Namespace, request: bytes, error_message: str) -> int:
    """Send a request and return the exit status: 0, or the cs_error_t value on failure."""
    with _connect(options.instance, use_error_name=True) as service:
        try:
            service.execute(request, VOTE_SECONDS_MAX)
        except ClusterError as error:
            fail(f"{error_message} Error {error_name(error)}")
            return error_number(error)
    return 0


def _shut_down(options: argparse.Namespace) -> int:
    flag = cfg.ShutdownFlag.REGARDLESS if options.force else cfg.ShutdownFlag.REQUEST
    with _connect(options.instance) as service:
        _log(options, "Shutting down corosync")
        request = cfg.encode_tryshutdown(flag)
        try:
            retry_try_again(
                lambda: service.execute(request, VOTE_SECONDS_MAX), SHUTDOWN_ATTEMPTS_MAX
            )
        except ClusterError as error:
            return fail(f"Could not shutdown (error = {error_number(error)})")
    return 0


def _kill(options: argparse.Namespace) -> int:
    _log(options, f"Killing node {options.node}")
    with _connect(options.instance) as service:
        try:
            service.execute(cfg.encode_killnode(options.node, KILL_REASON))
        except ClusterError as error:
            return fail(f"Could not kill node (error = {error_name(error)})")
    return 0


def _show_addresses(options: argparse.Namespace) -> int:
    with _connect(options.instance) as service:
        try:
            addresses = node_addresses(service, options.node)
        except ClusterError:
            return fail(f"Could not get node address for nodeid {options.node}")
    if options.json:
        print_json(addresses)
    else:
        print(" ".join(addresses))
    return 0


def _log(options: argparse.Namespace, text: str) -> None:
    """Print a progress message, unless JSON output was requested."""
    if not options.json:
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
    """Run the selected action and return the exit status."""
    command = parser()
    options = command.parse_args(arguments)
    if not options.action:
        command.error(
            "no action specified: use -s to show the links, or --help to list all options"
        )
    try:
        return _ACTIONS[options.action](options)
    except UnisonoError as error:
        return fail(str(error), as_json=options.json)
