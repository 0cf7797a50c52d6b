"""What members say to each other when the configuration is to be read again.

Interface:   the body of a extension message of kind reload: a proposal (8 bytes), or a report on
             what a node has read (12 bytes and JSON).
Corosync:    corosync exec/cfg.c has one message, reload_config, and each node for itself.
Invariants:  a report is bounded; what it contains was checked for its form, and is only shown.
"""

import json
from struct import Struct
from typing import Any, Final

from unisono._base.errors import WireError
from unisono._base.event import event
from unisono._base.ids import NodeId
from unisono._base.limits import RELOAD_REPORT_BYTES_MAX
from unisono._base.ring_interface import Buffer

_PROPOSAL: Final = Struct("<B3xI")
_REPORT: Final = Struct("<BB2xII")
assert _PROPOSAL.size == 8
assert _REPORT.size == 12
_KIND_PROPOSAL: Final = 1
_KIND_REPORT: Final = 64
_LISTS: Final = ("applied", "refused", "problems")


@event
class Proposal:
    """All shall read their own files and report, for the sender's reload of this number."""

    number: int


@event
class Report:
    """What one node's file is, for the reload `number` of node `leader`."""

    leader: NodeId
    number: int
    is_good: bool
    body: dict[str, Any]
    """`applied`, `refused`: lists of [directive, before, after]; `problems`: list of text;
    `settings`: fingerprint of those that hold then, 0 if not told; `crypto`: one of the ciphers and
    the key that packets of knet have then, empty without them or if not told."""


def encode_proposal(number: int) -> bytes:
    """A proposal, 8 bytes."""
    return _PROPOSAL.pack(_KIND_PROPOSAL, number)


def encode_report(report: Report) -> bytes:
    """A report; lists that are too long for it are cut, and say so."""
    head = _REPORT.pack(_KIND_REPORT, report.is_good, report.number, report.leader)
    body = dict(report.body)
    data = json.dumps(body).encode()
    while len(data) > RELOAD_REPORT_BYTES_MAX:
        longest = max(_LISTS, key=lambda name: len(json.dumps(body.get(name, ""))))
        kept = body[longest][: len(body[longest]) // 2]
        body = {**body, longest: kept, "is_cut": True}
        data = json.dumps(body).encode()
    return head + data


def decode_reload(message: Buffer) -> Proposal | Report:
    """Either of them. WireError."""
    if len(message) == _PROPOSAL.size:
        kind, number = _PROPOSAL.unpack(message)
        if kind != _KIND_PROPOSAL:
            raise WireError(f"reload message of kind {kind}")
        return Proposal(number)
    if not _REPORT.size < len(message) <= _REPORT.size + RELOAD_REPORT_BYTES_MAX:
        raise WireError(f"reload message of {len(message)} bytes")
    kind, is_good, number, leader = _REPORT.unpack_from(message)
    if kind != _KIND_REPORT:
        raise WireError(f"reload message of kind {kind}")
    body = _decode_body(bytes(message[_REPORT.size :]))
    return Report(NodeId(leader), number, bool(is_good), body)


def _decode_body(data: bytes) -> dict[str, Any]:
    try:
        body = json.loads(data)
    except (ValueError, RecursionError) as error:
        raise WireError(f"report on a configuration: {error}") from error
    if not isinstance(body, dict):
        raise WireError("report on a configuration: no object")
    found: dict[str, Any] = {"is_cut": bool(body.get("is_cut"))}
    for name in _LISTS:
        entries = body.get(name, [])
        is_entry = _is_text if name == "problems" else _is_change
        if not isinstance(entries, list) or not all(map(is_entry, entries)):
            raise WireError(f"report on a configuration: {name}")
        found[name] = entries
    settings = body.get("settings")
    found["settings"] = settings if isinstance(settings, int) else 0
    crypto = body.get("crypto")
    found["crypto"] = crypto if isinstance(crypto, str) else ""
    return found


def _is_text(entry: object) -> bool:
    return isinstance(entry, str)


def _is_change(entry: object) -> bool:
    return isinstance(entry, list) and len(entry) == 3 and all(map(_is_text, entry))
