"""The known differences in acceptance, votes and timers, under their names in the manual.

The table in docs/explanation/differences.md gives the reason for each, and a test keeps the two
lists equal. A rule also says what our daemon must report, so that it cannot cover a fault of ours.
"""

from collections.abc import Callable
from typing import Any, Final, NamedTuple

from tests.interop.engine.configurations.histories import DEVICE_RIVALS, File, links_of, nodes_of

_COUNTS: Final = ("expected", "quorum", "Quorate")
_OPTIONS: Final = {
    "WaitForAll": "quorum.wait_for_all",
    "LastManStanding": "quorum.last_man_standing",
    "AutoTieBreaker": "quorum.auto_tie_breaker",
}
_MISTAKES: Final = ("totem.knet_compression_level", "totem.ip_dscp", "totem.interface.5.mcastport")
_SCALED: Final = ("token", "token_retransmit", "hold", "consensus")


class Played(NamedTuple):
    """A step, with the file that it has resulted in."""

    action: str
    file: File


class Difference(NamedTuple):
    """A value, such as `accepted` or `totem.token`, in which a node of each ring differs."""

    name: str
    ours: dict[str, Any]
    theirs: dict[str, Any]
    steps: list[Played]
    """The steps since the start of the rings, including the one that has led to the difference."""

    @property
    def file(self) -> File:
        return self.steps[-1].file

    @property
    def is_timer(self) -> bool:
        return self.name.startswith("totem.")

    @property
    def is_refusal(self) -> bool:
        """Whether we have refused a file that Corosync has accepted."""
        return self.name == "accepted" and not self.ours["accepted"]

    @property
    def is_reload(self) -> bool:
        return self.steps[-1].action == "reload"

    def has_changed(self, *keys: str) -> bool:
        """Return True if one of the keys has another value than a node has started with."""
        return any(
            (start.get(key) or 0) != (self.file.get(key) or 0)
            for start in self._starts
            for key in keys
        )

    def has_started_with(self, *keys: str) -> bool:
        return any(start.get(key) for start in self._starts for key in keys)

    @property
    def _starts(self) -> list[File]:
        return [step.file for step in self.steps if step.action != "reload"]

    def expects(self, votes: int) -> bool:
        """Return True if this follows from our expecting `votes`, which Corosync does not."""
        ours = self.ours
        return (
            self.name in _COUNTS
            and ours["expected"] == max(votes, ours["total"]) != self.theirs["expected"]
            and ours["quorum"] == (1 if ours["2Node"] else ours["expected"] // 2 + 1)
        )

    def __str__(self) -> str:
        steps = "".join(f"\n{action}: {file}" for action, file in self.steps)
        return f"{self.name}\nUnisono: {self.ours}\nCorosync: {self.theirs}{steps}"


def _has_device(file: File) -> bool:
    return "quorum.device.model" in file


def _configured_votes(file: File) -> int:
    votes = nodes_of(file)
    device = file.get("quorum.device.votes", len(votes) - 1) if _has_device(file) else 0
    return file.get("quorum.expected_votes") or sum(votes.values()) + device


def _refuses(key: str, value: object) -> Callable[[Difference], bool]:
    return lambda it: it.is_refusal and it.file.get(key) == value


def _cannot_start(it: Difference) -> bool:
    file, votes = it.file, nodes_of(it.file)
    expected, device = file.get("quorum.expected_votes"), file.get("quorum.device.votes")
    if device is None:
        is_miscounted = expected or set(votes.values()) != {1}
    else:
        is_miscounted = expected and expected - device < 2
    is_bad_device = _has_device(file) and (is_miscounted or any(map(file.get, DEVICE_RIVALS)))
    is_invalid = "system.priority" in file or file["quorum.provider"] != "corosync_votequorum"
    is_invalid |= "totem.transport" in file and "totem.interface.5.mcastport" in file
    return it.is_refusal and it.is_reload and bool(is_bad_device or is_invalid or _is_odd(file))


def _is_odd(file: File) -> bool:
    """Return True if a tie breaker and last_man_standing meet an odd number of votes."""
    has_both = file.get("quorum.auto_tie_breaker") and file.get("quorum.last_man_standing")
    return bool(
        has_both and sum(nodes_of(file).values()) % 2 and not file.get("quorum.wait_for_all")
    )


def _would_split(it: Difference) -> bool:
    file = it.file
    keys = ["totem.transport", "totem.interface.0.mcastport"]
    if _has_device(file) or file.get("totem.transport") == "udp":
        keys.append("totem.cluster_name")
    replaces_downscale = _has_device(file) and it.has_started_with("quorum.allow_downscale")
    return it.is_refusal and it.is_reload and bool(it.has_changed(*keys) or replaces_downscale)


def _is_tolerated(it: Difference) -> bool:
    file, before = it.file, it.steps[-2].file if it.is_reload else {}
    is_mistaken = (
        file.get("totem.knet_compression_model") == "none"
        or any(key in file and key not in before for key in _MISTAKES)
        or (0 not in links_of(file) and any(".interface.0." in key for key in file))
    )
    return it.name == "accepted" and it.ours["accepted"] and is_mistaken


def _options_follow_reload(it: Difference) -> bool:
    if it.name in _OPTIONS and it.has_changed(*_OPTIONS.values()):
        # Each option is on only if the file asks for it; wait_for_all also comes with two_node.
        is_asked = it.file.get(_OPTIONS[it.name], it.name == "WaitForAll" and it.ours["2Node"])
        return bool(is_asked) or not it.ours[it.name]
    flags = [
        it._replace(name=flag) for flag in _OPTIONS if it.ours.get(flag) != it.theirs.get(flag)
    ]
    return it.name == "Quorate" and any(map(_options_follow_reload, flags))


def _two_node_with_more_nodes(it: Difference) -> bool:
    return (
        it.name in {"2Node", "quorum", "Quorate"}
        and len(nodes_of(it.file)) > 2
        and (it.ours["2Node"], it.theirs["2Node"]) == (False, True)
        and it.ours["quorum"] == it.ours["expected"] // 2 + 1
    )


def _two_node_with_tie_breaker(it: Difference) -> bool:
    file = it.file
    has_both = file.get("quorum.two_node") and file.get("quorum.auto_tie_breaker")
    if not has_both or "quorum.wait_for_all" in file:
        return False
    if it.name == "accepted":
        return it.is_refusal and _is_odd(file)
    return it.name in {"WaitForAll", "AutoTieBreaker", "Quorate"} and not it.ours["WaitForAll"]


def _device_votes(it: Difference) -> bool:
    is_explicit = _has_device(it.file) and "quorum.device.votes" in it.file
    has_total = it.file.get("quorum.expected_votes")
    return is_explicit and not has_total and it.expects(_configured_votes(it.file))


def _device_above_total(it: Difference) -> bool:
    total = it.file.get("quorum.expected_votes")
    if not (_has_device(it.file) and total and it.expects(total)):
        return False
    return bool(it.theirs["expected"] >= it.theirs["total"] + it.file["quorum.device.votes"])


def _weighted_last_man(it: Difference) -> bool:
    is_weighted = max(nodes_of(it.file).values()) > 1
    return it.name == "LastManStanding" and is_weighted and not it.ours[it.name]


def _unproven_tie(it: Difference) -> bool:
    ours = it.ours
    return (
        it.name == "Quorate"
        and ours["AutoTieBreaker"]
        and ours["total"] == ours["expected"] // 2
        and (ours["expected"] % 2 == 1 or it.steps[-1].action != "bounce")
        and not ours["Quorate"]
    )


def _downscale(it: Difference) -> bool:
    has_left = any(step.action == "bounce" for step in it.steps)
    is_enabled = it.has_started_with("quorum.allow_downscale")
    return is_enabled and has_left and it.expects(_configured_votes(it.file))


def _tracking(it: Difference) -> bool:
    tracks = it.has_started_with("quorum.expected_votes_tracking", "quorum.allow_downscale")
    return tracks and it.expects(max(_configured_votes(step.file) for step in it.steps))


def _no_first_link(it: Difference) -> bool:
    is_scaled = it.name.removeprefix("totem.") in _SCALED or ".knet_ping_" in it.name
    if not is_scaled or 0 in links_of(it.file):
        return False
    token = it.file.get("totem.token") or 3000
    extra = (len(nodes_of(it.file)) - 2) * it.file.get("totem.token_coefficient", 650)
    return extra > 0 and (it.ours["totem.token"], it.theirs["totem.token"]) == (
        token + extra,
        token,
    )


def _ping_timers_lag(it: Difference) -> bool:
    link, _, key = it.name.rpartition(".")
    if not key.startswith("knet_ping_") or all(step.action != "reload" for step in it.steps):
        return False
    pongs = it.file.get(f"{link}.knet_pong_count") or 2
    pings = pongs * (2 if key == "knet_ping_interval" else 1)
    return it.ours.get(it.name) == it.ours["totem.token"] // pings


def _unused_link(it: Difference) -> bool:
    is_only_theirs = ".knet_ping_" in it.name and it.name not in it.ours
    return is_only_theirs and int(it.name.split(".")[2]) not in links_of(it.file)


KNOWN: Final[dict[str, Callable[[Difference], bool]]] = {
    "A negative `config_version`": _refuses("totem.config_version", -1),
    "An invalid watchdog or resource limit": _refuses("resources.watchdog_device", "none"),
    "An invalid value for a key that only Unisono has": _refuses("totem.failover_timeout", "3s"),
    "A reload of a file that cannot start": _cannot_start,
    "A reload that a restart would turn into a split": _would_split,
    "A harmless mistake": _is_tolerated,
    "A reload changes a quorum option": _options_follow_reload,
    "`two_node` with more nodes": _two_node_with_more_nodes,
    "`two_node` with `auto_tie_breaker`": _two_node_with_tie_breaker,
    "A device with explicit `votes`": _device_votes,
    "A device and too few `expected_votes`": _device_above_total,
    "`last_man_standing` and a node with several votes": _weighted_last_man,
    "A tie with odd votes, or after a start or a reload": _unproven_tie,
    "A clean stop with `allow_downscale`": _downscale,
    "`expected_votes_tracking` or `allow_downscale`, and another total": _tracking,
    "No link 0": _no_first_link,
    "Ping timers after a reload": _ping_timers_lag,
    "Ping timers of an unused link": _unused_link,
}
"""For each row of the manual's table, the rule that recognises its differences."""
