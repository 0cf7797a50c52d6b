"""Compare `Dict` with a simple model, one log entry at a time."""

from collections.abc import Callable
from functools import partial
from random import Random
from typing import Any

import pytest

from tests.store.support.lab import NAME, Requests, list_events, restore
from unisono._base.errors import Compacted, UsageError
from unisono.store.state import dict_table, dictionary, sorted_list, tables, timers, watch_history
from unisono.store.state.catalog import Catalog
from unisono.store.state.dictionary import DictState
from unisono.store.state.key_leases import KeyLeases
from unisono.store.state.key_limits import KeyLimits, KeyUsage
from unisono.store.state.operations import SetQuota, Tick
from unisono.store.state.store_clock import STORE_CLOCK
from unisono.store.state.timers import Clock
from unisono.store.wire.keys import HEADER, encode_key
from unisono.store.wire.plain_values import decode, encode

KEYS = ["a", "a/1", "a/2", "a0", "b", "b/1", encode_key(7), encode_key((1, "x"))]
TTL_MS = 100
STEPS = 80


class Model:
    """A dictionary of `[value, revision, created, lease]`, without indexes or bounds."""

    def __init__(self) -> None:
        self.items: dict[Any, list[Any]] = {}
        self.revision = 1
        self.events: list[tuple[str, Any, Any, int]] = []
        self.keys_max: int | None = None
        self.evicts = False
        self.timers: dict[Any, int | None] = {}
        """When each key was first seen by a tick."""
        self.leases: set[int] = set()

    def revision_of(self, key: Any) -> int:
        return int(self.items[key][1]) if key in self.items else 0

    def set_expiry(self, key: Any, ttl_ms: int | None, lease: int | None) -> None:
        self.timers.pop(key, None)
        self.items[key][3] = lease
        if ttl_ms == TTL_MS:
            self.timers[key] = None

    def promote(self, key: Any) -> None:
        if self.evicts and key in self.items and not self.items[key][3]:
            self.items[key][2] = self.revision

    def write(self, puts: dict[Any, Any], expiries: dict[Any, Any], deletes: list[Any]) -> Any:
        if any(lease and lease not in self.leases for _, lease in expiries.values()):
            return "LeaseLost"
        deletes = [key for key in deletes if key in self.items]
        remaining = {*self.items, *puts} - {*deletes}
        expiries = {key: each for key, each in expiries.items() if key in remaining}
        changed = [*puts, *(key for key in expiries if key not in puts)]
        if self.keys_max is not None and changed:
            leases = {key: item[3] for key, item in self.items.items()}
            before = self.list_limited(leases)
            leases = dict.fromkeys(puts) | leases | {key: x[1] for key, x in expiries.items()}
            after = self.list_limited(leases) - {*deletes}
            added = after & {*puts} | after - before
            excess = len(after) - max(self.keys_max, len(before))
            if (len(added) > self.keys_max) if self.evicts else excess > 0:
                return "QuotaExceeded"
            others = sorted(after - added, key=lambda key: (self.items[key][2], KEYS.index(key)))
            deletes += others[: max(excess, 0)]
        self.remove(deletes, "delete", is_change=bool(puts))
        for key, value in puts.items():
            self.items.setdefault(key, [0, 0, self.revision, None])[:2] = value, self.revision
            self.events.append(("put", key, value, self.revision))
        for key in filter(self.items.__contains__, changed):
            if key in expiries:
                self.set_expiry(key, *expiries[key])
            self.promote(key)
        return self.revision

    def list_limited(self, leases: dict[Any, int | None]) -> set[Any]:
        return {key for key, lease in leases.items() if not (self.evicts and lease)}

    def remove(self, keys: list[Any], kind: str, *, is_change: bool = False) -> None:
        self.revision += bool(keys) or is_change
        for key in keys:
            self.set_expiry(key, None, None)
            del self.items[key]
            self.events.append((kind, key, None, self.revision))

    def end_lease(self, lease: int) -> None:
        self.leases.remove(lease)
        self.remove([key for key, item in self.items.items() if item[3] == lease], "expire")

    def tick(self, now: int) -> None:
        due = [key for key, at in self.timers.items() if at and now > at + TTL_MS]
        self.timers = {key: at or now for key, at in self.timers.items()}
        self.remove(due, "expire")


class Comparison:
    """Applies random operations to the model and to two replicas, one of which gets replaced."""

    def __init__(self, random: Random) -> None:
        self.random, self.model, self.log = random, Model(), Requests(2)
        self.leases = [999]
        self.now = 0

    def call(self, *calls: tuple[Any, ...]) -> Any:
        return self.log.call(*calls)[0]

    def sample(self, count_max: int) -> list[Any]:
        return self.random.sample(KEYS, self.random.randint(0, count_max))

    def set_many(self) -> None:
        puts = [(self.random.choice(KEYS), self.random.randint(0, 999)) for _ in range(3)]
        self.call(*(("put", key, encode(value)) for key, value in puts))
        for key, value in puts:
            self.model.write({key: value}, {}, [])

    def transact(self) -> None:
        random, model = self.random, self.model
        required = {key: model.revision_of(key) - (random.random() < 0.2) for key in self.sample(1)}
        puts = {key: "x" * random.randint(0, 9) for key in self.sample(3)}
        options = [[TTL_MS, None], [-1, None], [None, random.choice(self.leases[-2:])]]
        expiries = {key: random.choice(options) for key in puts if random.random() < 0.6}
        deletes = [key for key in self.sample(1) if key not in puts]
        expiries |= {key: options[0] for key in self.sample(2) if key not in puts}
        encoded = {key: encode(value) for key, value in puts.items()}
        result = self.call(("transaction", required, encoded, expiries, dict.fromkeys(deletes)))
        is_met = all(model.revision_of(key) == each for key, each in required.items())
        assert result == (model.write(puts, expiries, deletes) if is_met else None)

    def expire(self) -> None:
        key, ttl_ms = self.random.choice(KEYS), self.random.choice([TTL_MS, -1])
        if self.random.random() < 0.5:
            assert self.call(("expire", key, ttl_ms)) == (key in self.model.items)
        else:
            self.call(("transaction", {}, {}, {key: [ttl_ms, None]}, {}))
        self.model.write({}, {key: [ttl_ms, None]}, [])

    def use(self) -> None:
        self.call(("use", keys := dict.fromkeys(self.sample(3))))
        self.model.revision += self.model.evicts
        for key in keys:
            self.model.promote(key)

    def use_lease(self) -> None:
        lease = self.random.choice(self.leases[-2:])
        if lease not in self.model.leases:
            self.leases += self.log.call(("grant", 1), kind="leases")
            self.model.leases.add(self.leases[-1])
        elif self.random.random() < 0.5:
            assert self.log.call(("revoke", lease), kind="leases") == [True]
            self.model.end_lease(lease)

    def delete_prefix(self) -> None:
        prefix = self.random.choice(["", "a", "a/", "b/", "c"])
        keys = [
            key for key in self.model.items if (key if type(key) is str else "").startswith(prefix)
        ]
        result = self.call(("delete_prefix", prefix) if prefix else ("clear",))
        assert result == ([len(keys), None] if prefix else len(keys))
        self.model.remove(keys, "delete")

    def set_limits(self) -> None:
        model = self.model
        model.keys_max, model.evicts = self.random.choice([None, 2, 5]), self.random.random() < 0.7
        self.call(("set_limits", model.keys_max, None, model.evicts))

    def tick(self) -> None:
        clock = self.log.catalogs[0].objects.clock
        self.now += self.random.choice([1, 60, 101])
        tick = Tick(STORE_CLOCK, clock.tick_id, self.now, clock.serial, 0)
        self.log.append(tick)
        self.log.append(Tick(tick.name, tick.previous, self.now + 999, tick.serial, 0))  # outdated
        self.model.tick(self.now)

    def transfer(self) -> None:
        donor, recipient = self.log.catalogs
        restore(recipient, donor)

    def check(self, catalog: Catalog) -> None:
        items, model = catalog.read_builtin("Dict", NAME), self.model
        assert ({*items._items}, items.history.revision) == ({*model.items}, model.revision)
        for key, (value, revision, created, lease) in model.items.items():
            assert items.entry(0, key)[1] == HEADER.pack(revision, created, lease or 0) + encode(
                value
            )
        index = items._items
        assert [*index.scan("")] == [key for key in KEYS if key in model.items]
        for prefix in "a", "a/", "b":
            expected = [key for key in model.items if type(key) is str and key.startswith(prefix)]
            assert [*index.scan(prefix)] == sorted(expected)
            assert index.count_prefix(prefix) == len(expected)
        attached = {each.id for each in catalog.leases.live.values() if each.holdings}
        assert attached == {item[3] for item in model.items.values()} - {None}
        events = {
            (kind, key, value and decode(value), revision)
            for kind, key, value, revision in list_events(items)
        }
        assert events == {event for event in model.events if event[3] > items.history._compacted}
        items.check_invariants()

    def run(self) -> None:
        steps = [self.set_many, self.expire, self.delete_prefix, self.set_limits, self.transfer]
        steps += [self.use_lease, self.tick, self.transact] * 3 + [self.use]
        for _ in range(STEPS):
            self.random.choice(steps)()
            first, second = self.log.catalogs
            self.check(first)
            self.check(second)
            assert first.used_bytes == second.used_bytes
        assert [*first.snapshot()] == [*second.snapshot()]


def compare(seed: int) -> None:
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(sorted_list, "BLOCK_ITEMS_MAX", 2)
        patch.setattr(watch_history, "WATCH_HISTORY_BYTES_MAX", 800)
        patch.setattr(tables, "PAGE_ENTRIES_MAX", 2)
        Comparison(Random(seed)).run()


def test_dict_matches_the_model_for_a_few_seeds() -> None:
    for seed in range(2):
        compare(seed)


def start_upload(bytes_max: int) -> tuple[Requests, int]:
    """Return two replicas of a full cache of ten keys with a chunk on a lease, and the lease."""
    log = Requests(2)
    (lease,) = log.call(("grant", 1), kind="leases")
    log.call(("set_limits", None, bytes_max, True))
    log.call(("update", dict.fromkeys("0123456789", bytes(bytes_max // 10 - 120))))
    log.call(("put", "chunk", bytes(bytes_max // 2), None, lease))
    return log, lease


@pytest.mark.parametrize(
    "publish",
    [
        ("expire", "chunk", TTL_MS),
        ("transaction", {}, {}, {"chunk": [-1, None]}, {}),
        ("put", "chunk", bytes(5_000), TTL_MS),
    ],
    ids=lambda each: each[0],
)
def test_leased_bytes_count_only_once_they_are_published(publish: tuple[Any, ...]) -> None:
    log, lease = start_upload(10_000)
    log.call(("put", "rival", bytes(30_000), None, lease))
    log.call(("put", "rival", bytes(1)), ("put", "rival", bytes(20_000)))
    log.call(("put", "rival", bytes(1)), ("put", "rival", "not encoded"))  # rolled back
    assert log.call(("put", "rival", bytes(20_000)), ("expire", "rival", -1))[1] == "QuotaExceeded"
    assert len(log.items._items) == 12 and log.catalogs[0].used_bytes > 35_000
    restore(log.catalogs[1], log.catalogs[0])
    log.call(publish)
    for catalog in log.catalogs:
        items = catalog.read_builtin("Dict", NAME)
        assert [*items._items] == [*"6789", "chunk", "rival"]
        items.check_invariants()


def test_upload_gets_no_room_in_a_full_quota_by_evicting() -> None:
    log, lease = start_upload(10_000_000)
    log.append(SetQuota(log.catalogs[0].used_bytes))
    assert log.call(("put", "second", bytes(100), None, lease)) == ["QuotaExceeded"]
    assert len(log.items._items) == 11
    assert log.call(("transaction", {}, {"key": b"0"}, {"chunk": [-1, None]}, {}))[0] > 0


def test_publication_leaves_a_long_eviction_to_later_steps(monkeypatch: pytest.MonkeyPatch) -> None:
    log, lease = start_upload(10_000)
    log.call(("put", "second", bytes(2_000), None, lease))
    monkeypatch.setattr(dictionary, "KEYS_PER_COMMAND_MAX", 2)
    monkeypatch.setattr(dict_table, "KEYS_PER_COMMAND_MAX", 2)
    log.call(("expire", "chunk", -1), ("expire", "second", -1))
    assert len(log.items._items) == 10
    assert log.call(("evict",)) == [True]
    assert [*log.items._items] == [*"89", "chunk", "second"]


def test_lease_takes_a_bounded_number_of_keys_and_each_only_once(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(dictionary, "KEYS_PER_STEP_MAX", 2)
    monkeypatch.setattr(dict_table, "KEYS_PER_STEP_MAX", 2)
    log = Requests()
    (lease,) = log.call(("grant", 1), kind="leases")
    results = log.call(*(("put", key, b"1", None, lease) for key in "abac"))
    assert results == [2, 3, 4, "QuotaExceeded"]
    log.catalogs[0].check_invariants()
    log.call(("revoke", lease), kind="leases")
    assert log.items.count("") == 0


def test_get_many_returns_the_values_that_fit_into_a_page(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(dictionary, "KEY_PAGE_BYTES", 4)
    log = Requests()
    log.call(("update", {"a": b"1", "b": b"large"}))
    assert log.items.get_many(["a", "missing"]) == [b"1", None]
    assert log.items.get_many(["a", "b", "a"]) == [b"1", b"large"]
    with pytest.raises(UsageError, match="expected a list of keys, got str"):
        log.items.get_many("ab")


def test_reader_learns_which_keys_are_of_an_earlier_generation() -> None:
    log = Requests()
    log.call(("set_limits", None, 4_000, True), ("put", "old", b"1"), ("put", "new", bytes(1_000)))
    assert log.items.get_aging(["old", "new", "missing"]) == [
        [b"1", True],
        [bytes(1_000), False],
        [None, False],
    ]
    log.call(("use", {"old": None}))
    assert log.items.get_aging(["old"]) == [[b"1", False]]


def test_keys_of_a_prefix_are_listed_in_pages(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(tables, "KEYS_PER_PAGE_MAX", 2)
    log = Requests()
    log.call(("update", dict.fromkeys(KEYS, b"1")))
    assert log.items.scan_keys("a", "") == [["a", "a/1"], "a/2"]
    assert log.items.scan_keys("a", "a/2") == [["a/2", "a0"], None]


def test_watch_from_a_revision_that_the_cluster_has_lost_fails() -> None:
    log = Requests()
    (revision,) = log.call(("put", "a", b"1"))
    log.items.history.require(revision)
    with pytest.raises(Compacted):
        log.items.history.require(revision + 1)


def test_restore_does_not_fail_the_watch_of_a_dict_that_has_never_changed() -> None:
    log = Requests()
    log.call(("set_limits", 5, None, False))
    log.view(token_base=1_000)
    assert log.items.revision() == watch_history.FIRST_REVISION
    assert log.call(("put", "a", b"1")) == [1_001]
    assert not log.items.history.is_compacted(watch_history.FIRST_REVISION)


def _wrap(cls: type, name: str, change: Callable[..., Any]) -> tuple[type, str, Any]:
    original = getattr(cls, name)
    return cls, name, lambda self, *rest, **named: change(partial(original, **named), self, *rest)


BUGS = {
    "expires early": (timers, "_find_margin_ms", lambda _: -60),
    "update drops the expiry": _wrap(
        DictState,
        "_commit",
        lambda f, self, puts, old, *rest: f(
            self, puts, dict.fromkeys(puts, (-1, None)) | old, *rest
        ),
    ),
    "key stays on its old lease": (KeyLeases, "_unindex", lambda *_: None),
    "evicts the newest key": _wrap(
        tables.Table, "list_ranked", lambda f, *rest: reversed([*f(*rest)])
    ),
    "evicts leased keys": (KeyLeases, "_toggle_pin", lambda *_: None),
    "leased keys cause evictions": (
        KeyLimits,
        "_measure_unleased",
        lambda self, puts, *_: KeyUsage(len(puts), 0),
    ),
    "timers are lost in a transfer": (tables.NumberTable, "load", lambda *_: None),
    "expiry is not reported": _wrap(
        watch_history.WatchHistory,
        "record",
        lambda f, self, base: f(self, base, removal="delete"),
    ),
    "outdated tick counts": _wrap(
        Clock,
        "accept",
        lambda f, self, tick, *rest: f(
            self, Tick(NAME, self.tick_id, tick.clock_ms, tick.serial, 0), *rest
        ),
    ),
}


@pytest.mark.mutant
@pytest.mark.long
@pytest.mark.parametrize("bug", BUGS)
def test_generator_catches_planted_bug(monkeypatch: pytest.MonkeyPatch, bug: str) -> None:
    monkeypatch.setattr(*BUGS[bug])
    with pytest.raises((AssertionError, LookupError)):
        [*map(compare, range(20))]
