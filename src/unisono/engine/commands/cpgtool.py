"""`corosync-cpgtool`: list process groups and their members.

See tools/corosync-cpgtool.c and corosync-cpgtool(8).
"""

import argparse
from collections.abc import Iterator, Sequence
from itertools import groupby
from typing import Any

from unisono._base.errors import ClusterError, CsError, UnisonoError, UsageError
from unisono._os.command import CommandParser
from unisono.engine.client.cfg_client import node_addresses
from unisono.engine.client.service import Service, check, error_number
from unisono.engine.commands.options import (
    add_common_options,
    escape,
    fail,
    print_json,
    tool_parser,
)
from unisono.engine.wire.ipc import cpg


def parser() -> CommandParser:
    """Build the argument parser."""
    parser = tool_parser(
        "corosync cpgtool",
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
    add_common_options(parser)
    return parser


def iter_processes(service: Service, kind: cpg.IterationType) -> Iterator[cpg.IterationReply]:
    """Yield all processes, ordered by group, or one entry per group for NAME_ONLY.

    Raises:
        ClusterError: If the daemon fails the iteration.
    """
    request = cpg.encode_iteration_initialize(kind)
    handle = service.query(request, cpg.decode_iteration_initialize_reply)
    while True:
        reply = cpg.decode_iteration_next_reply(service.call(cpg.encode_iteration_next(handle)))
        if reply.error == CsError.NO_SECTIONS:
            return
        check(reply.error)
        yield reply


def _show(options: argparse.Namespace, entries: list[cpg.IterationReply], service: Service) -> None:
    name = (lambda raw: raw.decode(errors="replace")) if options.raw else escape
    separator = options.delimiter[:1]
    if options.names_only:
        names = [name(entry.name) + (separator or "\n") for entry in entries]
        print("".join(names), end="\n" if separator else "")
    elif separator:
        print(separator.join(("GRP_NAME", "PID", "NODEID")))
        for entry in entries:
            print(separator.join((name(entry.name), str(entry.pid), str(entry.node_id))))
    else:
        nodes = {entry.node_id for entry in entries}
        addresses = {node: " ".join(node_addresses(service, node)) for node in nodes}
        print(f"Group Name\t{'PID':>10}\t{'Node ID':>10}")
        for group, members in groupby(entries, lambda entry: entry.name):
            print(name(group))
            for entry in members:
                print(f"\t\t{entry.pid:>10}\t{entry.node_id:>10} ({addresses[entry.node_id]})")


def _to_json(entries: list[cpg.IterationReply], *, names_only: bool) -> list[dict[str, Any]]:
    groups = []
    for group, members in groupby(entries, lambda entry: entry.name):
        processes = [{"node_id": entry.node_id, "pid": entry.pid} for entry in members]
        group_json: dict[str, Any] = {"name": escape(group)}
        groups.append(group_json if names_only else {**group_json, "members": processes})
    return groups


def run(arguments: Sequence[str]) -> int:
    """List the groups and return the exit status."""
    options = parser().parse_args(arguments)
    kind = cpg.IterationType.NAME_ONLY if options.names_only else cpg.IterationType.ALL
    try:
        with (
            _connect("cpg", options.instance) as groups,
            _connect("cfg", options.instance) as nodes,
        ):
            try:
                entries = list(iter_processes(groups, kind))
            except ClusterError as error:
                return fail(f"cpg iteration error {error_number(error)}")
            if options.json:
                print_json(_to_json(entries, names_only=options.names_only))
            else:
                _show(options, entries, nodes)
    except UnisonoError as error:
        return fail(str(error), as_json=options.json)
    return 0


def _connect(name: str, instance: str | None) -> Service:
    try:
        return Service(name, instance)
    except ClusterError as error:
        text = f"Could not initialize corosync {name} API error {error_number(error)}"
        raise UsageError(text) from error
