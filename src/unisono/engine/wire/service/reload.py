"""Ring messages for a coordinated configuration reload: a proposal and each node's report.

These are the bodies of Unisono's reload extension messages. Corosync (exec/cfg.c) has only a
reload_config message, on which each node acts independently.

A report is JSON of bounded size. The decoder validates its structure but not its text, which is
only displayed.
"""

import json
from itertools import chain
from struct import Struct
from typing import Any, Final, NamedTuple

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
"""The name of the `pending` list on the wire, where it is part of a released format."""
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
_RULES_HEAD: Final = 5
"""The numbers that precede the pairs of node ID and votes in encoded `QuorumRules`."""
AUTOMATIC: Final = 1 << 31
"""The bit that is set in a proposal's number if it repeats a pending reload."""
NO_LEADER: Final = NodeId(0)
"""The leader in a report that tells a new ring about a pending reload, and answers no proposal."""


class QuorumRules(NamedTuple):
    """How a file counts votes."""

    fingerprint: int
    """The same as `votes` in a report. It also covers options that are left out here."""
    expected: int
    device_votes: int
    is_pair: bool
    """Whether two_node is set."""
    is_new: bool
    """Whether the node that has read the file was running with other rules."""
    votes: tuple[tuple[NodeId, int], ...]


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

    `rules` are the `QuorumRules` of the file, or the running ones if the file is not valid.
    `is_refused` is true if the file is valid but dangerous, and `may_end` if the reload need not
    wait for absent nodes. With `NO_LEADER`, `nodes` lists the nodes that have last reported
    `rules`, or is empty if the sender used to run them.
    """


def encode_proposal(number: int) -> bytes:
    return _PROPOSAL.pack(_KIND_PROPOSAL, number)


def encode_report(report: Report) -> bytes:
    """Encode a report. If it is too large, truncate its lists and set `is_cut`."""
    head = _REPORT.pack(_KIND_REPORT, report.is_valid, report.number, report.leader)
    body = dict(report.body)
    if rules := body.get("rules"):
        body["rules"] = [*map(int, rules[:_RULES_HEAD]), *chain.from_iterable(rules.votes)]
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
    validated["removes"] = _decode_numbers(body, "removes")
    validated["rules"] = _decode_rules(_decode_numbers(body, "rules"))
    validated["nodes"] = _decode_numbers(body, "nodes")
    return validated | {name: bool(body.get(name)) for name in ("is_refused", "may_end")}


def _decode_numbers(body: dict[str, Any], name: str) -> list[int]:
    numbers = body.get(name, [])
    if not isinstance(numbers, list) or not all(isinstance(item, int) for item in numbers):
        raise WireError(f"reload report has a malformed {name!r} list")
    return numbers


def _decode_rules(numbers: list[int]) -> QuorumRules:
    head, pairs = numbers[:_RULES_HEAD], numbers[_RULES_HEAD:]
    if len(head) < _RULES_HEAD or len(pairs) % 2 or min(numbers) < 0:
        raise WireError("reload report has a malformed 'rules' list")
    fingerprint, expected, device_votes, is_pair, is_new = head
    votes = tuple(zip(map(NodeId, pairs[::2]), pairs[1::2], strict=True))
    return QuorumRules(fingerprint, expected, device_votes, bool(is_pair), bool(is_new), votes)


def _is_text(entry: object) -> bool:
    return isinstance(entry, str)


def _is_change(entry: object) -> bool:
    return isinstance(entry, list) and len(entry) == 3 and all(map(_is_text, entry))
