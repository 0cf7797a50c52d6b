"""`corosync-cpgtool`: list process groups and their members.

See tools/corosync-cpgtool.c and corosync-cpgtool(8).
"""

import argparse
from collections.abc import Iterator, Sequence
from itertools import groupby
from typing import Any

from unisono._base.errors import ClusterError, CsError, UnisonoError, UsageError
from unisono._base.wire.ipc import cpg
from unisono._cli.corosync.nodelist import node_addresses
from unisono._cli.corosync.options import add_shared, escape, fail, print_json, tool_parser
from unisono._client.service import Service, check, error_number
from unisono._runtime.cli_arguments import CommandParser


def parser() -> CommandParser:
    """Build the argument parser."""
    parser = tool_parser(
        "cpgtool",
        "List the process groups of the cluster. Options, output and exit status match "
        "corosync-cpgtool(8), except that the exit status is 1 if the list is incomplete or a "
        "node's address is unavailable.",
        {0: "all groups were listed", 1: "the operation failed"},
    )
    add = parser.add_argument
    add("-d", dest="delimiter", metavar="CHARACTER", default="",
        help="separate fields with CHARACTER and print one process per line")  # fmt: skip
    add("-e", dest="raw", action="store_true", help="do not escape group names")
    add("-n", dest="names_only", action="store_true", help="show only group names")
    add_shared(parser)
    return parser


def processes(service: Service, kind: cpg.IterationType) -> Iterator[cpg.IterationReply]:
    """Yield all processes, ordered by group, or one entry per group for NAME_ONLY.

    Raises:
        ClusterError: If the daemon fails the iteration.
    """
    begin = cpg.encode_iteration_initialize(kind)
    handle = service.ask(begin, cpg.decode_iteration_initialize_reply)
    while True:
        reply = cpg.decode_iteration_next_reply(service.call(cpg.encode_iteration_next(handle)))
        if reply.error == CsError.NO_SECTIONS:
            return
        check(reply.error)
        yield reply


def _show(given: argparse.Namespace, found: list[cpg.IterationReply], service: Service) -> None:
    name = (lambda raw: raw.decode(errors="replace")) if given.raw else escape
    between = given.delimiter[:1]
    if given.names_only:
        names = [name(each.name) + (between or "\n") for each in found]
        print("".join(names), end="\n" if between else "")
    elif between:
        print(between.join(("GRP_NAME", "PID", "NODEID")))
        for each in found:
            print(between.join((name(each.name), str(each.pid), str(each.node_id))))
    else:
        nodes = {each.node_id for each in found}
        addresses = {node: " ".join(node_addresses(service, node)) for node in nodes}
        print(f"Group Name\t{'PID':>10}\t{'Node ID':>10}")
        for group, members in groupby(found, lambda each: each.name):
            print(name(group))
            for each in members:
                print(f"\t\t{each.pid:>10}\t{each.node_id:>10} ({addresses[each.node_id]})")


def _plain(found: list[cpg.IterationReply], *, names_only: bool) -> list[dict[str, Any]]:
    groups = []
    for group, members in groupby(found, lambda each: each.name):
        listed = [{"node_id": each.node_id, "pid": each.pid} for each in members]
        named: dict[str, Any] = {"name": escape(group)}
        groups.append(named if names_only else {**named, "members": listed})
    return groups


def run(arguments: Sequence[str]) -> int:
    """List the groups and return the exit status."""
    given = parser().parse_args(arguments)
    kind = cpg.IterationType.NAME_ONLY if given.names_only else cpg.IterationType.ALL
    try:
        with _connect("cpg", given.instance) as groups, _connect("cfg", given.instance) as nodes:
            try:
                found = list(processes(groups, kind))
            except ClusterError as error:
                return fail(f"cpg iteration error {error_number(error)}")
            if given.json:
                print_json(_plain(found, names_only=given.names_only))
            else:
                _show(given, found, nodes)
    except UnisonoError as error:
        return fail(str(error), as_json=given.json)
    return 0


def _connect(name: str, instance: str | None) -> Service:
    try:
        return Service(name, instance)
    except ClusterError as error:
        text = f"Could not initialize corosync {name} API error {error_number(error)}"
        raise UsageError(text) from error
