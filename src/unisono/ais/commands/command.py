"""`unisono ais`: show the local daemon's status, objects, access decisions and audit log.

The daemon reports its status even without a majority. The audit log is read from a file or from the
systemd journal. Every query returns JSON-compatible data, which its action prints as JSON or text.
"""

import argparse
import json
import os
import pwd
import re
import subprocess
from collections import deque
from collections.abc import Callable, Iterator, Mapping, Sequence
from datetime import UTC, datetime
from pathlib import Path
from typing import Any, Final

from unisono._base.errors import ClusterError, CsError, UnisonoError, UsageError
from unisono._base.ids import SECOND
from unisono._base.levels import Levels
from unisono._os.command import (
    EXIT_FAILED,
    CommandParser,
    add_instance,
    printable,
    report_error,
)
from unisono._os.table import format_table
from unisono.ais import Refusal, blocking
from unisono.ais.paths import ais_status_endpoint
from unisono.ais.services.policy import write_entry
from unisono.ais.wire.objects import (
    ANY,
    CheckAccess,
    Kind,
    ListObjects,
    ObjectInfo,
    Objects,
    Principal,
    Right,
)
from unisono.engine.client import daemon_status
from unisono.engine.client.instance import find_instance

EXIT_DENIED: Final = 3
AUDIT_LINES: Final = 20
LOG_FILE: Final = Path("/var/log/unisono-aisd/audit.log")
"""The location that the manual recommends. If this file does not exist, the journal is read."""
UNIT: Final = "_SYSTEMD_UNIT=unisono-aisd.service"
"""The journal filter. It uses a trusted field, since any process can forge a syslog identifier."""
ACTIONS: Final = {
    "status": "(no arguments): show the local daemon's health, voters, storage and versions",
    "list": "[PREFIX]: list objects with their owners and permissions",
    "may": "USER OPERATION OBJECT: check whether a user may perform an operation, and explain why",
    "audit": f"[FILE]: show the audit log (default: {LOG_FILE}, or else the journal)",
}
OPERATIONS: Final = {
    "read": ((Kind.CHECKPOINT,), Right.OPEN | Right.READ),
    "write": ((Kind.CHECKPOINT,), Right.OPEN | Right.WRITE),
    "publish": ((Kind.CHANNEL,), Right.OPEN | Right.SEND),
    "subscribe": ((Kind.CHANNEL,), Right.OPEN | Right.RECEIVE),
    "send": ((Kind.QUEUE,), Right.SEND),
    "receive": ((Kind.QUEUE,), Right.OPEN | Right.RECEIVE),
    "lock": ((Kind.RESOURCE,), Right.OPEN | Right.LOCK),
    "status": (tuple(Kind), Right.STATUS),
    "manage": (tuple(Kind), Right.MANAGE),
}
"""The object types that each operation applies to, and the permissions that it requires."""
_LINE: Final = re.compile(r"ais-audit (ver=1 .*)")
_ESCAPE: Final = re.compile(r"\\x([0-9a-f]{2})")
_NUMBER: Final = re.compile(r"-?\d+")
_TEXT_FIELDS: Final = ("obj", "user", "why", "op")
"""Fields that are kept as strings even if they look like numbers."""


def run(arguments: Sequence[str]) -> int:
    """Run the selected action and return the exit status."""
    arguments_parser = parser()
    options = arguments_parser.parse_intermixed_args(arguments)
    argument_counts = {"status": (0, 0), "list": (0, 1), "may": (3, 3), "audit": (0, 1)}[
        options.action
    ]
    if not argument_counts[0] <= len(options.operands) <= argument_counts[1]:
        arguments_parser.error(
            f"wrong number of arguments: {options.action} {ACTIONS[options.action]}"
        )
    if options.action == "may" and options.operands[1] not in OPERATIONS:
        arguments_parser.error(
            f"unknown operation {options.operands[1]!r}: expected one of {', '.join(OPERATIONS)}"
        )
    try:
        return _ACTIONS[options.action](options)
    except UnisonoError as error:
        return report_error("ais", error, as_json=options.json)


def parser() -> CommandParser:
    """Build the argument parser."""
    parser = CommandParser(
        "ais",
        "Show the health of the local AIS daemon, or inspect the owners and permissions of the "
        "checkpoints, event channels, message queues and locks that are shared across the cluster.",
        {
            0: "success; for `may`, the operation is allowed",
            EXIT_FAILED: "the action failed",
            EXIT_DENIED: "`may`: the operation is denied; `status`: the daemon is not serving",
        },
    )
    action_help = "; ".join(f"{action} {description}" for action, description in ACTIONS.items())
    parser.add_argument("action", metavar="ACTION", choices=ACTIONS, help=action_help)
    parser.add_argument(
        "operands",
        metavar="ARGUMENT",
        nargs="*",
        default=[],
        help=f"arguments of the action; OPERATION is one of {', '.join(OPERATIONS)}",
    )
    parser.add_argument(
        "--admin", action="store_true",
        help="include all objects regardless of their policies (root only; recorded in the "
            "audit log)",
    )  # fmt: skip
    parser.add_argument("--denied", action="store_true", help="audit: show only denied operations")
    parser.add_argument("--follow", action="store_true", help="audit: keep printing new records")
    parser.add_argument(
        "--lines", type=int, default=AUDIT_LINES, metavar="COUNT",
        help=f"audit: number of records to show (default: {AUDIT_LINES})",
    )  # fmt: skip
    parser.add_argument("--json", action="store_true", help="print the result as JSON")
    add_instance(parser)
    return parser


# -- Status ----------------------------------------------------------------------------------------


def _status(options: argparse.Namespace) -> int:
    status = read_status(options.instance)
    print(
        json.dumps(status, indent=2)
        if options.json
        else "\n".join(map(printable, format_status(status)))
    )
    return 0 if status["ais"]["serves"] else EXIT_DENIED


def read_status(instance: str | os.PathLike[str] | None = None) -> dict[str, Any]:
    """Return the status of the local unisono-aisd, as described in docs/reference/status.md.

    Raises:
        ConnectionLost: If the daemon is not running.
        ClusterTimeout: If it does not respond.
        WireError: If its response is invalid, or has an unknown format.
    """
    return daemon_status.read_status(ais_status_endpoint(find_instance(instance)))


def format_status(status: dict[str, Any]) -> Iterator[str]:
    """Yield the status as lines of text."""
    ais = status["ais"]
    voters, storage, versions = ais["voters"], ais["storage"], ais["versions"]
    yield f"Serving:   {'yes' if ais['serves'] else 'no: ' + ais['reason']}"
    yield f"Clients:   {ais['programs']}"
    others = (f" ({x}: {', '.join(voters[x])})" for x in ("missing", "unknown") if voters.get(x))
    yield f"Voters:    {', '.join(voters['present']) or 'none'}{''.join(others)}"
    if failover := voters.get("failover"):
        yield f"Failover:  {failover}"
    yield f"Storage:   {storage['directory'] or 'memory only'}"
    origin = f" ({ais['origin']})" if ais["origin"] else ""
    yield f"State ID:  {ais['state_id'] or 'none'}{origin}"
    yield (
        f"Release:   {status['daemon']['version']} (client protocol {versions['client_protocol']}, "
        f"group protocol {versions['group_protocol']})"
    )
    yield (
        f"Format:    level {versions['format_level'] or 'unknown'} "
        f"(this daemon supports {Levels(*versions['supported_levels'])})"
    )
    releases = versions.get("releases", {}).items()
    daemons = (f"{node} {release or 'unknown'}" for node, release in releases)
    yield f"Daemons:   {', '.join(daemons) or 'unknown'}"
    for warning in ais["warnings"]:
        yield f"Warning:   {warning}"


# -- Objects and access decisions ------------------------------------------------------------------


def _list(options: argparse.Namespace) -> int:
    with blocking.connect(options.instance) as session:
        objects = list_objects(session, "".join(options.operands), as_admin=options.admin)
    if options.json:
        print(json.dumps(objects, indent=2))
        return 0
    if not objects:
        print("No objects are visible to this user.")
        return 0
    _print_table(objects)
    return 0


def list_objects(
    session: blocking.Session, prefix: str, *, as_admin: bool = False
) -> list[dict[str, Any]]:
    """Return the visible objects whose names start with `prefix`, sorted by type and name."""
    return [
        {
            "kind": kind.name.lower(),
            "name": _text(info.name),
            "owner": _user(info.owner),
            "uid": info.owner.uid,
            "realm": info.owner.realm,
            "node": info.owner.node,
            "open": info.handles,
            "policy": [write_entry(entry) for entry in info.policy],
        }
        for kind in Kind
        for info in sorted(_objects(session, kind, as_admin))
        if info.name.startswith(os.fsencode(prefix))
    ]


def _objects(session: blocking.Session, kind: Kind, as_admin: bool) -> Iterator[ObjectInfo]:
    last = 0
    while True:
        page: Objects = session._link.request(ListObjects(kind, last, as_admin))
        yield from page.objects
        last = page.last
        if not last:
            return


def _print_table(objects: Sequence[Mapping[str, Any]]) -> None:
    rows = [(x["kind"], x["name"], x["owner"], x["open"], "; ".join(x["policy"])) for x in objects]
    print(*format_table([("KIND", "NAME", "OWNER", "OPEN", "RIGHTS"), *rows]), sep="\n")


def _may(options: argparse.Namespace) -> int:
    user, operation, name = options.operands
    with blocking.connect(options.instance) as session:
        verdicts = check_access(session, user, operation, name, as_admin=options.admin)
    if options.json:
        print(json.dumps(verdicts, indent=2))
    else:
        for verdict in verdicts:
            answer = "yes" if verdict["is_allowed"] else "no"
            print(printable(f"{answer}: {verdict['kind']} {name}: {verdict['reason']}"))
    return 0 if all(verdict["is_allowed"] for verdict in verdicts) else EXIT_DENIED


def check_access(
    session: blocking.Session, user: str, operation: str, name: str, *, as_admin: bool = False
) -> list[dict[str, Any]]:
    """Return the access decision for each object called `name` that `operation` applies to.

    Raises:
        ClusterError: With code NOT_EXIST, if there is no such object.
        UsageError: If the user does not exist on this node.
    """
    kinds, rights = OPERATIONS[operation]
    principal = _principal(user, session.node_id)
    verdicts = []
    for kind in kinds:
        try:
            verdict = session._link.request(
                CheckAccess(kind, os.fsencode(name), principal, rights, as_admin)
            )
        except Refusal as reason:
            if reason.code is not CsError.NOT_EXIST:
                raise
            continue
        reason_text = _text(verdict.reason)
        decision = {"kind": kind.name.lower(), "is_allowed": verdict.is_allowed}
        verdicts.append({**decision, "reason": reason_text})
    if not verdicts:
        kind_names = " or ".join(kind.name.lower() for kind in kinds)
        raise ClusterError(
            CsError.NOT_EXIST,
            f"no {kind_names} named {name!r}; run `unisono ais list` to see the existing objects",
        )
    return verdicts


def _principal(user: str, node: int) -> Principal:
    """Look up a user by name or UID, and return the credentials that the local daemon would see."""
    try:
        account = pwd.getpwuid(int(user)) if user.isdecimal() else pwd.getpwnam(user)
    except KeyError:
        raise UsageError(f"unknown user {user!r} on this node") from None
    groups = tuple(sorted(os.getgrouplist(account.pw_name, account.pw_gid)))
    return Principal(node, account.pw_uid, account.pw_gid, realm=ANY, groups=groups)


def _user(principal: Principal) -> str:
    """Return the user name of a principal, or its UID if the name cannot be resolved locally."""
    if principal.user:
        return _text(principal.user)
    try:
        return (
            pwd.getpwuid(principal.uid).pw_name
            if not principal.realm
            else f"{principal.uid}@{principal.realm}"
        )
    except (KeyError, OverflowError):
        return str(principal.uid)


def _text(name: bytes) -> str:
    return name.decode(errors="backslashreplace")


# -- Audit log -------------------------------------------------------------------------------------


def _audit(options: argparse.Namespace) -> int:
    file = Path(options.operands[0]) if options.operands else None
    if file is None and (instance := find_instance(options.instance)):
        raise UsageError(
            "the default audit log belongs to the system-wide daemon: specify the log file of "
            f"the daemon in {instance} (`unisono dev run` calls it aisd.log)"
        )
    for line in read_audit(file, options.lines, follow=options.follow, only_denied=options.denied):
        print(json.dumps(line) if options.json else _format_record(line), flush=options.follow)
    return 0


def read_audit(
    file: Path | None, lines: int, *, follow: bool = False, only_denied: bool = False
) -> Iterator[dict[str, Any]]:
    """Yield the last `lines` audit records, or all existing and future ones if `follow` is set."""
    records = (record for record in map(parse_line, _read(file, follow)) if record)
    selected = (record for record in records if not only_denied or record.get("res") == "deny")
    yield from selected if follow else deque(selected, maxlen=max(0, lines))


def _read(file: Path | None, follow: bool) -> Iterator[str]:
    if file is None and LOG_FILE.exists():
        file = LOG_FILE
    if file is None:
        command = ["journalctl", UNIT, "-o", "cat", "--no-pager", "-n", "all"]
        command += ["-f"] if follow else []
    else:
        command = ["tail", "-n", "+1", *(["-F"] if follow else []), "--", str(file)]
    try:
        process = subprocess.Popen(command, stdout=subprocess.PIPE, text=True, errors="replace")
    except OSError as failure:
        raise UsageError(
            f"cannot run {command[0]}: {failure.strerror}; specify the log file as an argument"
        ) from None
    with process:
        assert process.stdout is not None
        try:
            yield from process.stdout
        except BaseException:  # including GeneratorExit, when the caller stops reading
            process.terminate()
            raise
    if process.returncode > 0:
        raise UsageError(
            f"cannot read the audit log: {command[0]} exited with status "
            f"{process.returncode}; specify a readable log file"
        )


def parse_line(line: str) -> dict[str, Any] | None:
    """Parse an audit log line into its fields. Return None for any other line."""
    match = _LINE.search(line)
    if match is None:
        return None
    fields: dict[str, Any] = {}
    for word in match[1].split(" "):
        key, _, value = word.partition("=")
        is_number = key not in _TEXT_FIELDS and _NUMBER.fullmatch(value)
        fields[key] = int(value) if is_number else _unescape(value)
    time = datetime.fromtimestamp(fields.get("t", 0) // SECOND, UTC).astimezone()
    return {"time": time.isoformat(sep=" "), **fields}


def _unescape(value: str) -> str:
    data = _ESCAPE.sub(lambda match: chr(int(match[1], 16)), value)
    return data.encode("latin-1", errors="replace").decode(errors="backslashreplace")


def _format_record(record: Mapping[str, Any]) -> str:
    """Format an audit record as one line of text."""
    client = f"uid {record.get('uid')} on node {record.get('onode')}"
    verdict = "denied" if record.get("res") == "deny" else "allowed"
    operation = " ".join(str(record[key]) for key in ("op", "kind", "obj") if key in record)
    reason = f": {record['why']}" if record.get("why") else ""
    return printable(f"{record['time']}  {verdict:7}  {client}: {operation}{reason}")


_ACTIONS: Final[Mapping[str, Callable[[argparse.Namespace], int]]] = {
    "status": _status,
    "list": _list,
    "may": _may,
    "audit": _audit,
}
