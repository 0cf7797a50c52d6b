"""Rules for nodes that run different releases."""

from collections.abc import Iterator

from unisono._base.levels import Levels, common
from unisono.cli.doctor.evidence import Evidence, concurrent, span
from unisono.cli.doctor.link_rules import blame
from unisono.cli.doctor.node_rules import claim_rejection
from unisono.cli.doctor.report import Cause, Finding
from unisono.cli.releases import describe_level, describe_releases, nodes_by_release
from unisono.engine.status import Kind


def check_refused(evidence: Evidence) -> Iterator[Finding]:
    """Report nodes that the transport refuses because they share no ring level with the others."""
    for group in concurrent(evidence.episodes(Kind.VERSION_MISMATCH)):
        nodes = blame(group, evidence)
        claim_rejection(evidence, nodes, span(group))
        episode = max(group, key=lambda item: item.reporter == evidence.me)
        yield evidence.finding(
            Cause.VERSION_MISMATCH,
            nodes,
            span(group),
            f"The release of {evidence.names(nodes)} is incompatible. The daemon of "
            f"{evidence.name(episode.reporter)} reports a {episode.detail.partition('. ')[0]}",
            "Install the release that most nodes run, then upgrade one release at a time",
        )


def check_members(evidence: Evidence) -> Iterator[Finding]:
    """Report Unisono members that share only Corosync's protocol, and note a pending upgrade."""
    status = evidence.status
    members = [item for item in status.get("releases", ()) if item["software"] == "unisono"]
    text = f"{describe_releases(status, evidence.name)}, at {describe_level(status)}"
    if members and not common(Levels(*item["levels"]) for item in members):
        newest = max(item["levels"][1] for item in members)
        yield Finding(
            f"The members' releases have no ring level in common: {text}",
            "Upgrade the older nodes. Until then the ring is slower, and a reload is not atomic",
            Cause.VERSION_MISMATCH,
            tuple(item["node"] for item in members if item["levels"][1] < newest),
        )
    elif len(nodes_by_release({"releases": members})) > 1:
        evidence.notes.append(f"the members run different releases: {text}")
