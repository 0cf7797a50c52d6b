"""Checks the rule for reports of fencing, also against a model of a host's true life."""

from collections import Counter
from collections.abc import Iterable
from dataclasses import dataclass
from random import Random

import pytest

from tests.support.cases import fuzzed
from unisono._base.ids import SECOND, Nanos
from unisono.replication.takeover.evidence import REQUESTERS_MAX, Ledger, Reading

NOTHING, ONE, TWO = Reading(), Reading({"a": 1}), Reading({"a": 2})
PENDING, MEMBER = Reading(pending={"a"}), Reading(is_member=True)
UNHEEDED, FABRIC = ONE._replace(is_member=True), ONE._replace(proves_power_loss=False)
OLD = ONE._replace(age_ns=7200 * SECOND)


def at(seconds: float) -> Nanos:
    return Nanos(int(seconds * SECOND))


@pytest.mark.parametrize(
    ("readings", "born", "alive", "counts"),
    [
        pytest.param([NOTHING, ONE], 5, 15, True, id="new"),
        pytest.param([ONE, TWO], 5, 15, True, id="same requester"),
        pytest.param([ONE, ONE], 5, 5, False, id="old"),
        pytest.param([NOTHING, ONE, ONE], 5, 25, False, id="outlived"),
        pytest.param([NOTHING, ONE], 15, 15, False, id="back between readings"),
        pytest.param([NOTHING, PENDING, ONE], 5, 25, True, id="pending"),
        pytest.param([NOTHING, PENDING, PENDING, ONE], 25, 25, False, id="reported after reboot"),
        pytest.param([NOTHING, PENDING, NOTHING, ONE], 25, 25, False, id="and hidden for a while"),
        pytest.param([NOTHING, OLD], 5, 15, False, id="copied after the host had left"),
        pytest.param([MEMBER, OLD], 5, 15, True, id="misdated fencing of a member"),
        pytest.param([NOTHING, PENDING, OLD], 5, 15, True, id="misdated after being pending"),
        pytest.param([NOTHING, ONE, NOTHING], 5, 15, True, id="cleaned afterwards"),
        pytest.param([ONE, MEMBER, ONE], 5, 25, True, id="cleaned before"),
        pytest.param([ONE, NOTHING, ONE], 5, 5, False, id="copied back"),
        pytest.param([MEMBER, UNHEEDED], 5, 5, False, id="copied to a new fencer"),
        pytest.param([MEMBER, UNHEEDED, ONE], 5, 5, True, id="acted on later"),
        pytest.param([NOTHING, FABRIC, ONE], 5, 5, False, id="fabric"),
        pytest.param([FABRIC, TWO], 5, 5, False, id="fabric device just removed"),
        pytest.param([Reading(is_off=True)], 5, 5, True, id="off"),
        pytest.param([Reading(is_off=True)], 5, 10.5, False, id="back while the agent ran"),
    ],
)  # fmt: skip
def test_which_fencings_count(
    readings: list[Reading], born: float, alive: float, counts: bool
) -> None:
    """The readings are made after 10 s, 20 s and so on."""
    ledger = Ledger()
    for number, reading in enumerate(readings, 1):
        ledger.add(reading, at(10 * number), at(10 * number + 1))
    assert ledger.evidence.ends(at(born), at(alive)) == counts


def test_ledger_is_bounded_and_keeps_what_it_has_just_read() -> None:
    ledger = Ledger()
    for number in range(2 * REQUESTERS_MAX):
        ledger.add(Reading({"a": 1, str(number): 1}), at(number), at(number))
    assert len(ledger.counts) == REQUESTERS_MAX and "a" in ledger.counts


@dataclass
class Entry:
    requester: str
    date: float | None = None
    """None while the fencing is pending."""


class ObservedHost:
    """A host, its cluster manager with a clock that jumps, and an observer that polls at random."""

    def __init__(self, seed: int) -> None:
        self.random = Random(seed)
        self.now = self.skew = self.born_at = self.alive_at = 0.0
        self.is_on = self.is_connected = self.is_member = True
        self.history: list[Entry] = []
        self.ledger = Ledger()
        self.pending: Entry | None = None
        self.has_struck = self.is_syncing = False
        self.is_baseline = self.is_due = False
        """Whether this life has had a clean reading, and whether it has been fenced since."""

    def step(self) -> None:
        self.now += 2
        events = (
            self.read, self.read, self.read, self.fence, self.fence, self.cut, self.rejoin,
            self.set_clock, self.restart_fencer, self.clean,
        )  # fmt: skip
        self.random.choice(events)()
        if self.is_connected:
            self.alive_at = self.now

    def fence(self) -> None:
        """Advance a fencing by one stage: request, loss of power, report."""
        if self.pending is None:
            self.pending = Entry(self.random.choice("ab"))
            self.history.append(self.pending)
            self.is_syncing = False
            self.is_due |= self.is_baseline
            self.is_baseline = False
            self.has_struck = False
        elif not self.has_struck:
            self.read()  # a report that outlasts a reboot can be told only if it was seen pending
            self.has_struck, self.is_on, self.is_connected = True, False, False
        else:
            self.pending.date, self.pending = self.now + self.skew, None
            self.is_member = self.is_connected

    def cut(self) -> None:
        self.is_connected = False

    def rejoin(self) -> None:
        if not self.is_on:
            self.born_at, self.is_baseline, self.is_due = self.now, False, False
        self.is_on = self.is_connected = self.is_member = True

    def set_clock(self) -> None:
        self.skew = self.random.choice((0, 0, 7200, -7200))

    def restart_fencer(self) -> None:
        """Empty the history, or copy it back from a node with another clock."""
        if self.pending is None and not self.is_due:
            self.is_syncing, self.is_baseline = not self.is_syncing, False
            for entry in self.history:
                entry.date = self.now + self.random.uniform(-7200, 7200)

    def clean(self) -> None:
        if self.pending is None and not (self.is_due and self.is_on):
            self.read()
            self.history, self.is_baseline = [], False

    def read(self) -> None:
        entries = [] if self.is_syncing else self.history
        done = Counter(each.requester for each in entries if each.date is not None)
        pending = {each.requester for each in entries if each.date is None}
        self.ledger.add(
            Reading(done, pending, is_member=self.is_member), at(self.now), at(self.now)
        )
        self.is_baseline = self.is_member and not (self.is_syncing or pending)

    def by_ledger(self) -> bool:
        return self.ledger.evidence.ends(at(self.born_at), at(self.alive_at))

    def by_latest_date(self) -> bool:
        """Judge as a reader of dates would, ignoring the latest if it lies in the future."""
        return self.alive_at < max((each.date or 0 for each in self.history), default=0) <= self.now


def find_faults(rule: str, seeds: Iterable[int]) -> Counter[str]:
    found: Counter[str] = Counter()
    for seed in seeds:
        world = ObservedHost(seed)
        for _ in range(60):
            world.step()
            if world.is_due and not (world.is_on or world.pending):
                world.read()
                found["confirmed" if getattr(world, rule)() else "refused"] += 1
            elif world.is_on and not world.is_connected and getattr(world, rule)():
                found["false off"] += 1
    return found


@pytest.mark.parametrize("seeds", [200, pytest.param(20_000, marks=pytest.mark.slow)])
def test_fenced_host_counts_as_down_and_a_running_one_never(seeds: int) -> None:
    assert find_faults("by_ledger", fuzzed(range(seeds))).keys() == {"confirmed"}


def test_model_catches_a_rule_that_compares_dates() -> None:
    assert find_faults("by_latest_date", range(200)).keys() == {"confirmed", "refused", "false off"}
