"""Tests for access groups, rate limits and replay protection."""

import pytest

from tests.support.cases import in_one_test
from unisono._base.ids import SECOND
from unisono.fencing.core import admission
from unisono.fencing.core.access import Access, Source
from unisono.fencing.core.admission import ActiveRequests, RateLimiter, ReplayCache
from unisono.fencing.core.backend import Inventory, Machine, Outcome, Result, find
from unisono.fencing.core.configuration import load
from unisono.fencing.limits import FENCING_DUPLICATE_WINDOW_SECONDS
from unisono.fencing.wire.protocol import OFF, STATUS

UUID = "11111111-1111-4111-8111-111111111111"
WEB = Machine("web", UUID, is_on=True)
DB = Machine("db", "22222222-2222-4222-8222-222222222222", is_on=True)
GROUPS = f"""
fence_virtd {{ listener = "tcp"; backend = "null"; }}
keys {{ key = "own" {{ key_file = "x"; }} }}
groups {{
    group {{ ip = "192.0.2.1"; ip = "2001:DB8::1"; ip = "198.51.100.0/24"; ip = "5";
             uuid = "web"; }}
    group {{ key = "own"; uuid = "{UUID.upper()}"; }}
    group {{ uuid = "{UUID}"; uuid = "db"; }}
}}
"""


@in_one_test(
    ("source", "names"),
    [
        (Source("192.0.2.1"), ["web"]), (Source("2001:db8::1"), ["web"]),
        (Source("198.51.100.77"), ["web"]), (Source("5"), ["web"]), (Source("192.0.2.2"), []),
        (Source("192.0.2.2", key="own"), ["web"]), (Source("192.0.2.1", key="other"), []),
        (Source(machine=UUID), ["web", "db"]), (Source(machine=DB.uuid), []),
        (Source(machine=DB.uuid, machine_name="db"), ["web", "db"]),
    ],
)  # fmt: skip
def test_group_grants_access_by_name_and_uuid(source: Source, names: list[str]) -> None:
    access = Access(load(GROUPS, "f").settings.groups)
    assert [vm.name for vm in access.visible(source, (WEB, DB))] == names
    for machine in (WEB, DB):
        for target in (machine.name, machine.uuid, machine.uuid.upper()):
            assert access.may_fence(source, target, machine) == (machine.name in names)


def test_all_requests_are_allowed_without_groups() -> None:
    assert Access(None).may_fence(Source("1"), "x", None)
    assert not Access(()).may_fence(Source("1"), "x", None)


@in_one_test(
    ("machines", "errors", "target", "found"),
    [
        ((WEB, DB), (), "web", WEB), ((WEB, DB), (), UUID.upper(), WEB),
        ((WEB, DB), (), "WEB", Outcome.UNKNOWN), ((WEB,), ("x is away",), "db", Outcome.FAILED),
        ((WEB, DB._replace(name=UUID)), (), UUID, Outcome.FAILED),
        ((WEB, DB._replace(name="web")), (), "web", Outcome.FAILED),
        ((WEB._replace(name=UUID), DB), (), UUID, WEB._replace(name=UUID)),
        ((WEB._replace(uuid=""),), (), "", Outcome.UNKNOWN),
    ],
)  # fmt: skip
def test_find_resolves_name_or_uuid_and_rejects_ambiguity(
    machines: tuple[Machine, ...], errors: tuple[str, ...], target: str, found: Machine | Outcome
) -> None:
    result = find(Inventory(machines, errors), target)
    assert (result.outcome if isinstance(result, Result) else result) == found


def test_rate_limit_applies_per_source() -> None:
    rates = RateLimiter(10, source_max=2)
    assert [rates.admit("a", 0) for _ in range(41)] == [True] * 40 + [False]
    assert rates.admit("b", 0)
    assert rates.admit("a", SECOND // 10)
    rates.penalize("a", SECOND // 10)
    assert not rates.admit("a", SECOND)
    assert rates.admit("c", SECOND) and len(rates._full_at) == 2


def test_queries_do_not_evict_power_requests_from_replay_cache(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(admission, "FENCING_QUERY_REPLAY_CACHE_MAX", 3)
    monkeypatch.setattr(admission, "FENCING_POWER_REPLAY_CACHE_MAX", 2)
    stored: list[bytes] = []
    served = ReplayCache([b"before".ljust(20)], stored.append)
    assert not served.add(OFF, b"before".ljust(20) + b"more")
    assert served.add(OFF, b"a" * 64)
    assert all(served.add(STATUS, bytes((n,)) * 64) for n in range(9))
    assert not served.add(OFF, b"a" * 64)
    assert served.add(OFF, b"b" * 64) and served.add(OFF, b"before".ljust(20))
    assert stored == [b"a" * 20, b"b" * 20, b"before".ljust(20)]


def test_answered_request_is_suppressed_temporarily() -> None:
    current, key = ActiveRequests(), (OFF, 5, "web")
    assert current.begin(key, "a", 0) and not current.begin(key, "a", 0)
    current.end(key, 0, is_answered=False)
    assert current.begin(key, "a", 0)
    current.end(key, 0, is_answered=True)
    assert not current.begin(key, "a", FENCING_DUPLICATE_WINDOW_SECONDS * SECOND - 1)
    assert current.begin(key, "a", FENCING_DUPLICATE_WINDOW_SECONDS * SECOND)


async def test_each_fallback_address_is_tried_once(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(admission, "FENCING_ADDRESSES_MAX", 3)
    current, key = ActiveRequests(), (OFF, 5, "web")

    def callback(number: int) -> admission.Callback:
        async def call() -> bool:
            return number == 2

        return call

    current.add_callback(key, "b", callback(0))  # not active yet
    assert current.next_callback(key) is None
    assert current.begin(key, "a", 0)
    for source, number in (("a", 1), ("b", 2), ("b", 3), ("c", 4), ("d", 5)):
        current.add_callback(key, source, callback(number))
    second, third = current.next_callback(key), current.next_callback(key)
    assert second and third and current.next_callback(key) is None
    assert [await second(), await third()] == [True, False]
