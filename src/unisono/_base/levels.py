"""Format levels: how releases agree on the version of a wire or disk format.

A release supports a range of levels of each format. Members announce that range and their release,
and use the highest level that all of them support. docs/reference/formats.md lists the formats.
"""

from collections.abc import Iterable
from typing import Final, NamedTuple

from unisono._base.version import VERSION

RELEASE_CHARS_MAX: Final = 32
"""Longer than any release number. It limits what a peer can write to the log."""
UPGRADE_GUIDE: Final = "docs/how-to/upgrade.md"


class Levels(NamedTuple):
    """An inclusive range of format levels."""

    low: int
    high: int

    def __str__(self) -> str:
        return f"{self.low}" if self.low == self.high else f"{self.low} to {self.high}"

    def supports(self, level: int) -> bool:
        """Return True if `level` is in the range."""
        return self.low <= level <= self.high


def common(ranges: Iterable[Levels]) -> int | None:
    """Return the highest level that is in all `ranges`, or None if there is none or no range."""
    ranges = list(ranges)
    if not ranges:
        return None
    level = min(each.high for each in ranges)
    return level if all(each.supports(level) for each in ranges) else None


def clean_release(release: str) -> str:
    """Return a release number that a peer or a file states, made safe for a log or a terminal."""
    return "".join(each if "!" <= each <= "~" else "?" for each in release[:RELEASE_CHARS_MAX])


def describe_mismatch(
    what: str,
    peer: str,
    *,
    theirs: Levels,
    ours: Levels,
    their_release: str = "",
    our_release: str = VERSION,
    remedy: str = "",
) -> str:
    """Return the message with which an incompatible peer, client or file is refused.

    Args:
        what: The name of the format, such as "group protocol".
        peer: What is refused, such as "node 3" or a path.
        theirs: The levels of the peer.
        ours: The levels that this process supports.
        their_release: The release of the peer. Empty if it is unknown.
        our_release: The release of this process.
        remedy: What the administrator should do. The default is to upgrade the older side.
    """
    release = f"release {clean_release(their_release)}" if their_release else "unknown release"
    if not remedy:
        older = peer if theirs.high < ours.high else "this process"
        remedy = f"Upgrade {older} as {UPGRADE_GUIDE} describes"
    return (
        f"version mismatch: {peer} ({release}) uses {what} level {theirs}, but this process "
        f"(release {our_release}) supports level {ours}. {remedy}"
    )
