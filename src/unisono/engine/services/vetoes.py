"""The rules of a reload: why a node refuses a file, what it reports and what the reports decide."""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Iterator, Mapping
from typing import Any, Final, NamedTuple, TypeAlias
from zlib import crc32

from unisono._base.config.grammar import join_truncated
from unisono._base.ids import MS, NodeId
from unisono._base.levels import clean_release
from unisono._base.version import VERSION
from unisono.engine.config.changes import (
    Changes,
    ConfigurationRead,
    fingerprint,
    quorum_rules,
    schema_name,
)
from unisono.engine.config.settings import Settings
from unisono.engine.wire.service.reload import Report

_FIXED_IN_COROSYNC: Final = {
    "quorum.auto_tie_breaker": ("quorum.auto_tie_breaker_node", "quorum.wait_for_all"),
    "quorum.last_man_standing": ("quorum.last_man_standing_window", "quorum.wait_for_all"),
}
"""The options that let a minority be quorate, each with the keys that affect it.

Corosync reads them only at start-up (votequorum_readconfig in exec/votequorum.c). Members that
disagree on them can make both sides of a partition quorate.
"""
ERROR_LENGTH_MAX: Final = 1000
"""The characters of `Reload.error`, which must fit in a CMAP value."""
_LISTED_NODES_MAX: Final = 16
_LISTED_PROBLEMS_MAX: Final = 3
_CRYPTO_SALT: Final = b"unisono/reload/knet"
_CRYPTO_BYTES: Final = 8
Reports: TypeAlias = Mapping[NodeId, Report]


class Decision(NamedTuple):
    """The result of a reload, which is applied only if there are no vetoes."""

    vetoes: dict[NodeId, str]
    """The reason for each veto, by the node whose file caused it."""
    removed: frozenset[NodeId]
    """The members that the new nodelist leaves out."""


# -- Why a node refuses a valid file ---------------------------------------------------------------


def hazard_problems(changes: Changes) -> Iterator[str]:
    """Yield a message for each change that can neither be applied nor await a restart."""
    for change, hazard in changes.refused.items():
        yield (
            f"{change.summary} is refused, because {hazard.value}; undo this change, or stop "
            "unisonod on all nodes, then start it again"
        )


def corosync_problems(running: Settings, changes: Changes) -> Iterator[str]:
    """Yield a message for each change of the quorum rules that Corosync would ignore."""
    # Corosync does follow what the nodelist or two_node implies for these options.
    before, after = running.keys, changes.settings.keys
    fixed = {
        key
        for option, related in _FIXED_IN_COROSYNC.items()
        if any(option in keys and keys[option].value for keys in (before, after))
        for key in (option, *related)
        if before.get(key) != after.get(key)
    }
    for change in changes.applied:
        if schema_name(change.directive) in fixed:
            yield (
                f"{change.summary} would be ignored by the members that run Corosync, so two "
                "partitions could be quorate; stop all nodes, then start them again"
            )


# -- A member's report -----------------------------------------------------------------------------


def make_report(
    leader: NodeId, number: int, result: ConfigurationRead, members: Collection[NodeId]
) -> Report:
    """Build this node's report on reload `number` of node `leader`."""
    body: dict[str, Any] = {
        "applied": [],
        "pending": [],
        "problems": list(result.problems),
        "is_unlisted": result.is_unlisted,
        "unknown": list(result.unknown),
        "release": VERSION,
    }
    if result.changes is not None:
        settings = result.changes.settings
        body |= {
            "applied": [list(change) for change in result.changes.applied],
            "pending": [list(change) for change in result.changes.pending],
            "settings": fingerprint(result.changes.configured),
            "crypto": _crypto_fingerprint(settings),
            "votes": votes_fingerprint(settings),
            "votes_summary": _summarize_votes(settings),
            "config_version": settings.config_version,
            "removes": sorted(set(members) - {node.node_id for node in settings.nodes}),
        }
    return Report(leader, number, result.changes is not None, body)


def votes_fingerprint(settings: Settings) -> int:
    """Return a non-zero checksum of the reloadable settings that determine quorum."""
    return crc32(repr(quorum_rules(settings)).encode()) or 1


def _summarize_votes(settings: Settings) -> str:
    """Describe the votes, as in `nodes 1, 2 (3 votes), 3 and 5 expected votes`."""
    quorum = settings.quorum
    nodes = [
        str(node.node_id) if node.votes == 1 else f"{node.node_id} ({node.votes} votes)"
        for node in sorted(settings.nodes, key=lambda node: node.node_id)
    ]
    options = ", two_node" * quorum.two_node + ", a quorum device" * bool(quorum.device_votes)
    options += ", wait_for_all" * quorum.wait_for_all
    if quorum.auto_tie_breaker:
        breaker = quorum.auto_tie_breaker_node
        words = [breaker] if isinstance(breaker, str) else [*map(str, breaker)]
        options += f", auto_tie_breaker ({join_truncated(words, _LISTED_NODES_MAX)})"
    if quorum.last_man_standing:
        options += f", last_man_standing ({quorum.last_man_standing_window_ns // MS} ms)"
    listed = join_truncated(nodes, _LISTED_NODES_MAX)
    return f"nodes {listed}{options} and {quorum.expected_votes} expected votes"


def _crypto_fingerprint(settings: Settings) -> str:
    """Return a digest of the crypto settings that a reload can change, or "" if it has none."""
    knet, secure = settings.transport.knet, settings.transport.secure
    crypto = knet.crypto if knet else secure and secure.new_key
    if crypto is None:
        return ""
    from unisono._base.crypto import hmac_sha256  # needs `cryptography`, as these transports do

    return hmac_sha256(_CRYPTO_SALT, repr(crypto).encode())[:_CRYPTO_BYTES].hex()


# -- The decision that follows from all reports ----------------------------------------------------


def decide(leader: NodeId, reports: Reports) -> Decision:
    """Decide a reload from the reports of all members.

    A node that is being removed has no veto if it consents, by having the new file, or if a
    majority of the members does. One stale file therefore cannot remove the healthy nodes.

    The decision is a function of the reports alone, so every member reaches the same one. A reload
    is vetoed unless all nodes that stay have a valid file, compute quorum alike, can still
    communicate and know every setting that changes.
    """
    valid = {node: report for node, report in reports.items() if report.is_valid}
    if not valid:
        return Decision(dict(sorted(_invalid_files(reports))), frozenset())
    reference = _select_reference(leader, valid)
    votes = valid[reference].body["votes"]
    removed = frozenset(reports).intersection(valid[reference].body["removes"])
    consenting = {node for node, report in valid.items() if report.body["votes"] == votes}
    consenting |= {node for node in removed if reports[node].body["is_unlisted"]}
    leaving = removed if 2 * len(consenting) > len(reports) else removed & consenting
    staying = {node: report for node, report in reports.items() if node not in leaving}
    vetoes = (
        *_unknown_settings(staying),
        *_different_crypto(staying),
        *_different_votes(staying, reference),
        *_invalid_files(staying),
    )
    return Decision(dict(sorted(dict(vetoes).items())), removed)


def find_obstacles(reports: Reports, decision: Decision) -> dict[NodeId, str]:
    """Return the members whose files keep a reload pending, each with the reason.

    A refused change is not worth waiting for, unless another file has a change that is not refused.
    A late file is, even if it differs too little for a veto.
    """
    bodies = {node: report.body for node, report in reports.items()}
    if decision.vetoes:
        is_refused = any(body["is_refused"] for body in bodies.values())
        if is_refused and not any(body["applied"] for body in bodies.values()):
            return {}
        return {node: printable(reason) for node, reason in decision.vetoes.items()}
    versions = {
        node: (bodies[node]["config_version"], bodies[node]["settings"])
        for node in sorted(bodies.keys() - decision.removed)
    }
    counts = Counter(versions.values())
    newest = max(counts, key=lambda version: (version[0], counts[version]), default=None)
    reason = "its config_version or timers differ from the others'"
    return {node: reason for node, version in versions.items() if version != newest}


def printable(text: str) -> str:
    """Clean text from a peer's report, which may contain characters that a CMAP string cannot."""
    return "".join(filter(str.isprintable, text))[:ERROR_LENGTH_MAX]


def may_remove(reports: Reports, node: NodeId) -> bool:
    """Return True if any of the files reported so far leaves out `node`, which has reported."""
    is_unlisted: bool = reports[node].body["is_unlisted"]
    return is_unlisted or any(node in report.body["removes"] for report in reports.values())


def may_succeed_elsewhere(reports: Reports, survivors: Collection[NodeId]) -> bool:
    """Return True if the members that were cut off from `survivors` may have applied the reload."""
    return reports.keys() >= set(survivors) and all(
        report.is_valid or may_remove(reports, node) for node, report in reports.items()
    )


def _select_reference(leader: NodeId, valid: Reports) -> NodeId:
    """Return the node whose file counts: the newest, else the most common, else the leader's."""
    counts = Counter(report.body["votes"] for report in valid.values())

    def rank(node: NodeId) -> tuple[int, int, bool, int]:
        body = valid[node].body
        return body["config_version"], counts[body["votes"]], node == leader, -node

    return max(valid, key=rank)


def _invalid_files(reports: Reports) -> Iterator[tuple[NodeId, str]]:
    for node, report in reports.items():
        if not report.is_valid:
            problems = join_truncated(report.body["problems"], _LISTED_PROBLEMS_MAX)
            yield node, f"invalid configuration: {problems or 'see the log of that node'}"


def _unknown_settings(reports: Reports) -> Iterator[tuple[NodeId, str]]:
    """Yield the nodes that would ignore a change which a later release on another node applies."""
    changed = {
        schema_name(directive)
        for report in reports.values()
        for directive, _, _ in report.body["applied"]
    }
    for node, report in reports.items():
        if names := sorted(changed.intersection(report.body["unknown"])):
            reason = (
                f"its release {clean_release(report.body['release'])} does not have the setting "
                f"{join_truncated(names, _LISTED_PROBLEMS_MAX)}; upgrade all nodes first"
            )
            yield node, reason


def _different_votes(reports: Reports, reference: NodeId) -> Iterator[tuple[NodeId, str]]:
    if reference not in reports:
        return
    expected = reports[reference].body
    for node, report in reports.items():
        if report.body["votes"] not in (0, expected["votes"]) and expected["votes"]:
            reason = (
                f"its file has {report.body['votes_summary']}, but the file of node {reference} "
                f"has {expected['votes_summary']}; copy the same file to all nodes"
            )
            yield node, reason


def _different_crypto(reports: Reports) -> Iterator[tuple[NodeId, str]]:
    crypto = {node: value for node, report in reports.items() if (value := report.body["crypto"])}
    most_common = max(sorted(crypto.values()), key=Counter(crypto.values()).__getitem__, default="")
    reason = "crypto_cipher, crypto_hash or key would differ from the rest of the cluster"
    return ((node, reason) for node, value in crypto.items() if value != most_common)
