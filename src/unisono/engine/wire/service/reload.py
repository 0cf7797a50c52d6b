"""Ring messages for a coordinated configuration reload: a proposal and each node's report.

These are the bodies of Unisono's reload extension messages. Corosync (exec/cfg.c) has only a
reload_config message, on which each node acts independently.

A report is JSON of bounded size. The decoder validates its structure but not its text, which is
only displayed.
"""

import json
from struct import Struct
from typing import Any, Final

from unisono._base.errors import WireError
from unisono._base.event import event
from unisono._base.ids import Buffer, NodeId
from unisono._base.limits import RELOAD_REPORT_BYTES_MAX

_PROPOSAL: Final = Struct("<B3xI")
_REPORT: Final = Struct("<BB2xII")
assert _PROPOSAL.size == 8
assert _REPORT.size == 12
_KIND_PROPOSAL: Final = 1
_KIND_REPORT: Final = 64
_LISTS: Final = ("applied", "pending", "problems", "unknown")
_PENDING_ON_WIRE: Final = "refused"
"""The name under which the daemons and commands of 0.3 expect the `pending` list."""
_SCALARS: Final = {
    "settings": 0,
    "crypto": "",
    "votes": 0,
    "votes_summary": "",
    "config_version": 0,
    "is_unlisted": False,
    "release": "",
}
"""The other fields of a report, with the values that they have if they are absent."""


@event
class Proposal:
    """A request for all nodes to read their configuration and report on reload `number`."""

    number: int


@event
class Report:
    """The result of reading one node's configuration for reload `number` of node `leader`."""

    leader: NodeId
    number: int
    is_valid: bool
    body: dict[str, Any]
    """The details of the report.

    `applied` and `pending` (awaiting a restart) are lists of [directive, old value, new value], and
    `problems` is a list of error messages. `settings` is the file's fingerprint, or 0 if absent.
    `crypto` is the fingerprint of the resulting knet ciphers and key, or empty if absent.
    `votes` is the fingerprint of everything that determines quorum, or 0 if absent, and
    `votes_summary` describes it. `removes` lists the members that are missing from the node's file,
    and `is_unlisted` is true if the node itself is missing from it. `unknown` lists the keys in the
    file that the node's `release` lacks. Keys that a later release adds to the body are ignored.
    """


def encode_proposal(number: int) -> bytes:
    return _PROPOSAL.pack(_KIND_PROPOSAL, number)


def encode_report(report: Report) -> bytes:
    """Encode a report. If it is too large, truncate its lists and set `is_cut`."""
    head = _REPORT.pack(_KIND_REPORT, report.is_valid, report.number, report.leader)
    body = dict(report.body)
    data = _encode_body(body)
    while len(data) > RELOAD_REPORT_BYTES_MAX:
        longest = max(_LISTS, key=lambda name: len(json.dumps(body.get(name, ""))))
        kept = body[longest][: len(body[longest]) // 2]
        body = {**body, longest: kept, "is_cut": True}
        data = _encode_body(body)
    return head + data


def decode_reload(message: Buffer) -> Proposal | Report:
    """Decode the body of a reload message, or raise WireError."""
    if len(message) == _PROPOSAL.size:
        kind, number = _PROPOSAL.unpack(message)
        if kind != _KIND_PROPOSAL:
            raise WireError(f"invalid reload proposal kind {kind}: expected {_KIND_PROPOSAL}")
        return Proposal(number)
    if not _REPORT.size < len(message) <= _REPORT.size + RELOAD_REPORT_BYTES_MAX:
        raise WireError(
            f"reload message of {len(message)} bytes is neither a proposal nor a report"
        )
    kind, is_valid, number, leader = _REPORT.unpack_from(message)
    if kind != _KIND_REPORT:
        raise WireError(f"invalid reload report kind {kind}: expected {_KIND_REPORT}")
    body = _decode_body(bytes(message[_REPORT.size :]))
    return Report(NodeId(leader), number, bool(is_valid), body)


def body_to_wire(body: dict[str, Any]) -> dict[str, Any]:
    """Return a report's body as it is sent, both to other nodes and to clients."""
    return {_PENDING_ON_WIRE if name == "pending" else name: body[name] for name in body}


def body_from_wire(body: dict[str, Any]) -> dict[str, Any]:
    """Undo `body_to_wire`."""
    return {"pending" if name == _PENDING_ON_WIRE else name: body[name] for name in body}


def _encode_body(body: dict[str, Any]) -> bytes:
    return json.dumps(body_to_wire(body)).encode()


def _decode_body(data: bytes) -> dict[str, Any]:
    try:
        body = json.loads(data)
    except (ValueError, RecursionError) as error:
        raise WireError(f"reload report is not valid JSON: {error}") from error
    if not isinstance(body, dict):
        raise WireError(f"reload report must be a JSON object, got {type(body).__name__}")
    body = body_from_wire(body)
    validated: dict[str, Any] = {"is_cut": bool(body.get("is_cut"))}
    for name in _LISTS:
        entries = body.get(name, [])
        is_entry = _is_change if name in ("applied", "pending") else _is_text
        if not isinstance(entries, list) or not all(map(is_entry, entries)):
            raise WireError(f"reload report has a malformed {name!r} list")
        validated[name] = entries
    for name, absent in _SCALARS.items():
        validated[name] = body[name] if type(body.get(name)) is type(absent) else absent
    removes = validated["removes"] = body.get("removes", [])
    if not isinstance(removes, list) or not all(isinstance(node, int) for node in removes):
        raise WireError("reload report has a malformed 'removes' list")
    return validated


def _is_text(entry: object) -> bool:
    return isinstance(entry, str)


def _is_change(entry: object) -> bool:
    return isinstance(entry, list) and len(entry) == 3 and all(map(_is_text, entry))
