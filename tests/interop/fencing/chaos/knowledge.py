"""Bounds on what any implementation could know about a guest, derived from the evidence. No I/O.

The liveness rule speaks of "the guest's host", which depends on which hosts were in contact, and
when. No fencing daemon is asked: hosts that have been in contact for REPORT_SECONDS are taken to
have told each other all.
"""

import re
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Final, NamedTuple, TypeAlias

from tests.interop.fencing.chaos.evidence import Evidence
from tests.interop.fencing.chaos.layouts import Layout, Mode

REPORT_SECONDS: Final = 3.0
_UUID: Final = re.compile(r"[0-9a-fA-F-]{36}")
Hosts: TypeAlias = frozenset[int]


class Conditions(NamedTuple):
    """The state of the hosts and the network."""

    powered: Hosts
    listening: Hosts
    """The hosts whose fencing daemon receives the agents' requests."""
    groups: tuple[Hosts, ...]
    """The healthy and quorate hosts, by partition."""
    joining: Hosts = frozenset()
    """The hosts that have recovered so recently that the others may not have noticed."""
    fenced: Mapping[int, Hosts] = {}
    """For each host that counts as off, the hosts that were told and have had power ever since."""
    isolated: int = 0
    changed_at: float = 0.0
    resigned: Mapping[int, Hosts] = {}
    """The same as `fenced`, for each host with the hook that has been stopped in an orderly way."""
    unhooked: Hosts = frozenset()
    """The hosts that have been reinstalled, and may not have proved their new hook yet."""

    def contacts(self, host: int) -> Hosts:
        """Return the hosts, including itself, with which a host certainly shares what it sees."""
        steady = (group - self.joining for group in self.groups)
        return next((group for group in steady if host in group), frozenset())

    def fenced_for(self, group: Hosts) -> Hosts:
        return frozenset(host for host, told in self.fenced.items() if told & group)

    def resigned_for(self, group: Hosts) -> Hosts:
        return frozenset(host for host, told in self.resigned.items() if told & group)


@dataclass
class _View:
    """What one host can know."""

    suspects: set[int] = field(default_factory=set)
    """At least the hosts that it cannot rule out as the guest's host."""
    is_unsure: bool = False
    """Whether the guest, unless it runs, may have passed to any host without its knowledge."""
    targets: set[tuple[int, str]] = field(default_factory=set)
    """The current names and UUID that it has heard of, each with its host."""


class Knowledge:
    """Follows one guest."""

    def __init__(self, layout: Layout) -> None:
        self._layout = layout
        self._views = {n: _View() for n in layout.hosts}
        self._guest = Evidence()
        self._current: set[int] = set()
        """The hosts that have the guest's memory, or may count as the last that had it."""
        self._is_seen = False
        """Whether the daemon of the guest's host had time to see the last run."""
        self._images: set[int] = set()
        """The hosts that have a saved image, or have not been able to report its removal."""
        self._kept: set[int] = set()
        """The hosts that have resigned while they had the guest's memory."""
        self._sides: dict[int, bool] = {}
        """The hosts that had the guest during a partition, each with whether it was isolated."""
        self._changed_at = 0.0

    def note_reinstallation(self, host: int) -> None:
        self._views[host] = _View(suspects=set(self._layout.hosts), is_unsure=True)

    def note_attempt(self, host: int, now: float) -> None:
        """Note that the guest may have started or arrived on a host, if only for an instant."""
        self._current.add(host)
        self._changed_at = now

    def note_answer(self, conditions: Conditions) -> None:
        """Note that a request has succeeded, for which the guest's host has looked at its run."""
        live = {item.host for item in self._guest.live}
        if len(live) == 1 and all(conditions.contacts(n) & conditions.listening for n in live):
            self._current, self._is_seen = live, True

    def update(self, guest: Evidence, conditions: Conditions, now: float) -> None:
        """Take in the evidence. The caller must do so after each step."""
        if guest != self._guest:
            self._note_change(guest, conditions)
            self._changed_at = now
        live = {item.host for item in guest.live}
        is_settled = now - max(self._changed_at, conditions.changed_at) >= REPORT_SECONDS
        self._current |= live
        self._kept = (self._kept | live) & set(conditions.resigned)
        shows_run = guest.live if self._layout.is_cluster else guest.processes
        if shows_run and is_settled and all(map(conditions.contacts, live)):
            self._current, self._is_seen = live, True
            if not conditions.isolated:
                self._sides.clear()
        if conditions.isolated:
            self._sides |= {n: n == conditions.isolated for n in live}
        self._sides = {n: side for n, side in self._sides.items() if n not in conditions.fenced}
        for n, view in self._views.items():
            view.suspects |= self._current
            if n not in conditions.powered:  # it may be fenced, and lose its guests to any host
                view.is_unsure = True
        if is_settled:
            for group in conditions.groups:
                if steady := group - conditions.joining:
                    self._share(steady, conditions.fenced_for(steady))

    def can_account(self, group: Hosts, conditions: Conditions) -> bool:
        """Return True if every host that may be the guest's is in `group`, fenced or resigned."""
        released = conditions.resigned_for(group) - self._kept
        accounted = group | conditions.fenced_for(group) | released
        if not self._images <= group:
            return False
        if accounted == self._layout.hosts:
            return True
        unguarded = conditions.unhooked if self._layout.mode is Mode.HOOK else self._layout.hosts
        if not (unguarded <= accounted and self._current):
            return False
        if not self._guest.processes and (self._is_unsure(group) or not self._is_seen):
            return False
        is_split = len({*self._sides.values()}) > 1 and not self._guest.live
        if is_split and not self._sides.keys() <= accounted:
            return False  # only clocks could tell on which side it ran last
        # A fenced host may have handed the guest over, and only a majority is sure to know that.
        return self._suspects(group) <= (accounted if self._is_majority(group) else group)

    def can_vouch(self, group: Hosts, conditions: Conditions) -> bool:
        """Return True if independent hosts know how the last run ended, and all of them reply."""
        return self._is_seen and len(self._current) == 1 and group == self._layout.hosts

    def can_resolve(self, group: Hosts, target: str) -> bool:
        """Return True if the guest has this name on its own host, or in a cluster's `group`."""
        is_outvoted = self._layout.is_cluster and self._is_majority(self._layout.hosts - group)
        if is_outvoted and not self._guest.items and not _UUID.fullmatch(target):
            return False  # the other hosts may have given its name to a new guest
        known = self._targets(group).union(*(self._views[n].targets for n in group))
        hosts = {item.host for item in self._guest.live} or self._current
        if self._layout.is_cluster and any((n, target) in known for n in group):
            return True
        return bool(hosts) and all((n, target) in known for n in hosts)

    def _note_change(self, guest: Evidence, conditions: Conditions) -> None:
        remaining = {process.identity for process in guest.processes}
        left = {p.host for p in self._guest.processes if p.identity not in remaining}
        is_unseen = any(not conditions.contacts(n) for n in left & conditions.powered)
        is_guarded = self._layout.mode is Mode.HOOK and not conditions.unhooked
        if is_unseen and not is_guarded:  # it may have migrated anywhere
            for view in self._views.values():
                view.is_unsure = True
        if not {process.host for process in guest.processes} <= self._current:
            self._is_seen = is_guarded
        self._images |= {image.host for image in guest.images}
        has_vanished = bool(self._guest.processes) and not guest.items
        self._guest = guest
        if not has_vanished:  # a transient guest that has exited must stay known
            current = self._targets(self._layout.hosts)
            for view in self._views.values():
                view.targets = {
                    t for t in view.targets if t in current or t[0] not in conditions.powered
                }

    def _share(self, group: Hosts, fenced: Hosts) -> None:
        suspects = self._suspects(group)
        if suspects <= group | fenced:
            suspects = self._current
        is_unsure = self._is_unsure(group) and group | fenced != self._layout.hosts
        for n in group:
            self._views[n].is_unsure = is_unsure
            self._views[n].suspects = set(suspects)
            self._views[n].targets |= self._targets(group)
        if group == self._layout.hosts:
            self._images = {image.host for image in self._guest.images}

    def _is_unsure(self, group: Hosts) -> bool:
        return all(self._views[n].is_unsure for n in group)

    def _suspects(self, group: Hosts) -> set[int]:
        return set.intersection(*(self._views[n].suspects for n in group))

    def _targets(self, hosts: Hosts) -> set[tuple[int, str]]:
        items = [item for item in self._guest.items if item.host in hosts]
        return {(item.host, target) for item in items for target in (item.name, item.uuid)}

    def _is_majority(self, group: Hosts) -> bool:
        return 2 * len(group) > self._layout.size
