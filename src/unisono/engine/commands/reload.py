"""`unisono admin reload`: reload the configuration atomically on all nodes.

Unlike `corosync-cfgtool -R`, which reports only the local result, this command reports the outcome
on every node. It exits with 0 if the changes were applied and with 1 if no node changed anything.
"""

import json
import sys
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any, Final

from unisono._base.errors import ClusterError, ConnectionLost, CsError, UnisonoError
from unisono._os.command import CommandParser, add_instance, report_error
from unisono.engine.client.core import cs_error
from unisono.engine.client.instance import find_instance
from unisono.engine.client.request import REQUEST_ID, call
from unisono.engine.config.changes import Change
from unisono.engine.wire import stream_protocol
from unisono.engine.wire.service.reload import body_from_wire

TIMEOUT_SECONDS: Final = 60.0
EXIT_REJECTED: Final = 1
Outcome = Mapping[str, Any]


def parser() -> CommandParser:
    """Build the argument parser."""
    parser = CommandParser(
        "admin reload",
        "Reload the configuration file on every node. The changes are applied on all nodes or on "
        "none: if any node's file is invalid, or would endanger quorum or communication, the "
        "reload is vetoed. A reload that waits for a late or invalid file stays pending, and "
        "completes once the files agree. Keys that cannot change at run time are listed as "
        "awaiting a restart.",
        {0: "the changes were applied", 1: "nothing was changed, or not yet"},
    )
    add_instance(parser)
    parser.add_argument("--json", action="store_true", help="print each node's report as JSON")
    return parser


def run(arguments: Sequence[str]) -> int:
    """Request a reload, print each node's report and return the exit status."""
    options = parser().parse_args(arguments)
    try:
        error, outcome = request_reload(find_instance(options.instance))
    except UnisonoError as failure:
        return report_error("admin reload", failure, as_json=options.json)
    if options.json:
        print(json.dumps(outcome, indent=2))
    else:
        print("\n".join(describe(outcome)))
    if error is not CsError.OK:
        print(f"unisono admin reload: {outcome['text']}", file=sys.stderr)
        return EXIT_REJECTED
    return 0


def request_reload(directory: Path | None) -> tuple[CsError, Outcome]:
    """Request a reload and return its result code and the reports of the nodes.

    Raises:
        ConnectionLost: If the daemon is unreachable or disconnects.
        ClusterError: With code ACCESS or TIMEOUT.
    """
    query = stream_protocol.encode_query(REQUEST_ID, stream_protocol.QueryType.RELOAD)
    for message in call(directory, query, seconds=TIMEOUT_SECONDS, on_wait=_log_waiting):
        if isinstance(message, stream_protocol.Answer):
            error = cs_error(message.error)
            if error is CsError.ACCESS:
                text = "Permission denied: reload as root, or as the user that runs the daemon"
                raise ClusterError(error, text)
            outcome = json.loads(bytes(message.body))
            nodes = {node: body_from_wire(report) for node, report in outcome["nodes"].items()}
            return error, {**outcome, "nodes": nodes}
    raise ConnectionLost


def _log_waiting(text: str) -> None:
    print(f"unisono admin reload: waiting for {text} ...", file=sys.stderr, flush=True)


def describe(outcome: Outcome) -> Iterator[str]:
    """Yield lines that describe the outcome on each node."""
    verb = "changed" if outcome["is_applied"] else "would change"
    waits = "awaits" if outcome["is_applied"] else "would await"
    for node, report in outcome["nodes"].items():
        if int(node) in outcome["removed"]:
            yield f"node {node}: removed from the nodelist; its daemon stops"
            continue
        if node in outcome["vetoes"] and not report["problems"]:
            yield f"node {node}: veto: {outcome['vetoes'][node]}"
            continue
        if report.get("is_unlisted") and node not in outcome["vetoes"]:
            yield f"node {node}: would be removed from the nodelist"
            continue
        yield from (f"node {node}: invalid configuration: {text}" for text in report["problems"])
        yield from (f"node {node}: {verb} {Change(*item).summary}" for item in report["applied"])
        pending = report["pending"]
        yield from (f"node {node}: {waits} a restart: {Change(*item).summary}" for item in pending)
        if not (report["problems"] or report["applied"] or pending):
            yield f"node {node}: nothing to change"
        if report.get("is_cut"):
            yield f"node {node}: report truncated, see that node's log"
    if outcome["is_applied"] and outcome["text"]:
        yield outcome["text"]
