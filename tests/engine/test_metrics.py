"""Tests for the conversion of a status to metrics."""

import json
import math
import re
from collections.abc import Iterator
from functools import cache
from pathlib import Path
from typing import get_args, get_type_hints, is_typeddict

import pytest
from hypothesis import given
from hypothesis import strategies as st

from tests.support.cases import in_one_test
from unisono._base.errors import WireError
from unisono._base.limits import LINKS_MAX, NODES_MAX
from unisono._base.log_events import LogEvent
from unisono._daemon import metrics
from unisono._daemon.metrics import METRIC_SAMPLES_MAX, Family, Kind, find, measure
from unisono.engine.metrics import RING_STATES, SYNC_STATES, UP
from unisono.engine.services.sync import SyncState
from unisono.engine.status import Status
from unisono.engine.totem import State
from unisono.store.metrics import FAMILIES, SECTIONS, measure_down, measure_status

ROOT = Path(__file__).resolve().parents[2]
NAME = re.compile(r"unisono_[a-z]+(_[a-z]+)*")
STATUS = {
    "node_id": 7,
    "ring": {"rep": 3, "seq": 12},
    "members": [3, 7],
    "sync": {"state": "finished", "aborted": 2, "service": None},
    "quorate": False,
    "votes": {"expected": 3, "total": 2, "quorum": 2, "future_key": 9},
    "future_key": {"a": [None]},
    "daemon": {
        "version": "1.2",
        "state": "gather",
        "clients": {"cpg": 2, "stream": 0},
        "queue_level": 0.25,
        "transport": {
            "kind": "ust",
            "bytes_sent": 4096,
            "dropped": {"forged": 5},
            "complaints": [{}, {}],
            "peers": [
                {
                    "node": 3,
                    "session": "0a",
                    "gone": False,
                    "frames": {"delivered": 8, "forged": 1},
                    "links": [
                        {"link": 0, "up": True, "latency_us": 215, "mtu": 9000},
                        {"link": 1, "up": False, "latency_us": 0, "mtu": 0},
                    ],
                },
            ],
        },
        "recorder": {"on": True, "dumper": 0},
        "log_lines_lost": {"/var/log/a.log": 40},
        "log_events": {"token_lost": 3, "future_key": 4},
    },
}


def _values(status: dict) -> dict[tuple[str, ...], float]:
    """Return all sample values, keyed by name and labels."""
    return {
        (family.name, *labels): value
        for family, samples in measure_status(status)
        for labels, value in samples
    }


def _gauge(source: str, converter: metrics.Converter = metrics.number, *labels: str) -> Family:
    return Family("unisono_test", Kind.GAUGE, "", source, labels, converter)


@in_one_test(
    ("name", "value"),
    [
        (("up",), 1),
        (("node_id",), 7),
        (("ring_representative",), 3),
        (("ring_sequence",), 12),
        (("members",), 2),
        (("quorate",), 0),
        (("votes", "expected"), 3),
        (("votes", "total"), 2),
        (("sync_state", "finished"), 1),
        (("sync_state", "waiting"), 0),
        (("sync_aborted_total",), 2),
        (("build_info", "1.2"), 1),
        (("ring_state", "gather"), 1),
        (("ring_state", "operational"), 0),
        (("clients", "cpg"), 2),
        (("clients", "stream"), 0),
        (("send_queue_ratio",), 0.25),
        (("transport_info", "ust"), 1),
        (("transport_sent_bytes_total",), 4096),
        (("transport_dropped_total", "forged"), 5),
        (("transport_complaints",), 2),
        (("peer_session", "3"), 1),
        (("peer_gone", "3"), 0),
        (("peer_frames_total", "3", "delivered"), 8),
        (("peer_packets_dropped_total", "3", "forged"), 1),
        (("link_up", "3", "0"), 1),
        (("link_up", "3", "1"), 0),
        (("link_latency_seconds", "3", "0"), 0.000215),
        (("link_mtu_bytes", "3", "0"), 9000),
        (("recorder_on",), 1),
        (("recorder_dumper_alive",), 0),
        (("log_lines_lost_total", "/var/log/a.log"), 40),
        (("log_events_total", "token_lost"), 3),
        (("log_events_total", "future_key"), 4),
        (("log_events_total", "client_backlog_started"), 0),
    ],
)
def test_samples_match_status_values(name: tuple[str, ...], value: float) -> None:
    values = _values(STATUS)
    assert values[f"unisono_{name[0]}", *name[1:]] == value


@in_one_test(
    "name",
    [
        ("votes", "future_key"),  # unknown key
        ("link_latency_seconds", "3", "1"),  # no measurement yet
        ("link_pings_lost_total", "3", "0"),  # missing key
        ("transport_reads_total",),
        ("ring_all_unisono",),
    ],
)
def test_unknown_or_missing_keys_produce_no_sample(name: tuple[str, ...]) -> None:
    assert (f"unisono_{name[0]}", *name[1:]) not in _values(STATUS)


def test_empty_status_exports_only_up() -> None:
    assert _values({}) == {("unisono_up",): 1.0}


def test_unreachable_daemon_exports_only_up_0() -> None:
    assert [(family, *samples) for family, samples in measure_down()] == [(UP, ((), 0.0))]


def test_absent_log_events_are_exported_as_zero() -> None:
    values = _values({"daemon": {"log_events": {}}})
    log_events = {
        name[1]: value for name, value in values.items() if name[0] == "unisono_log_events_total"
    }
    assert log_events == {event.name.lower(): 0.0 for event in LogEvent}


def test_unknown_state_is_exported_alongside_known_states() -> None:
    values = _values({"daemon": {"state": "levitating"}})
    states = {name[1]: value for name, value in values.items() if name[0] == "unisono_ring_state"}
    assert states == {**dict.fromkeys(RING_STATES, 0.0), "levitating": 1.0}


def test_exclusions_loss_and_pauses_are_exported() -> None:
    health = {"state": "excluded", "cause": "lossy", "exclusions": 2}
    transport = {
        "health": [{"node": 2, **health}, {"node": 3, "cause": ""}],
        "excluded_because": "",
        "peers": [{"node": 2, "links": [{"link": 1, "loss_percent": 25}]}],
    }
    status = {"daemon": {"transport": transport}, "pauses": {"count": 3, "total_ms": 1_500}}
    values = {
        (family.name.removeprefix("unisono_"), *labels): value
        for family, samples in measure_status(status)
        for labels, value in samples
        if value
    }
    assert values == {
        ("up",): 1,
        ("pauses_total",): 3,
        ("paused_seconds_total",): 1.5,
        ("link_loss_ratio", "2", "1"): 0.25,
        ("peer_state", "2", "excluded"): 1,
        ("peer_fault", "2", "lossy"): 1,
        ("peer_exclusions_total", "2"): 2,
    }


def test_state_names_match_the_engine() -> None:
    assert tuple(state.value for state in State) == RING_STATES
    assert tuple(state.value for state in SyncState) == SYNC_STATES


# -- malformed input -------------------------------------------------------------------------------


@in_one_test(
    ("status", "path"),
    [
        ({"members": 3}, "status.members: expected a list or an object, found int"),
        ({"ring": 3}, "status.ring: expected an object, found int"),
        ({"node_id": "one"}, "status.node_id: expected a number, found str"),
        ({"node_id": True}, "status.node_id: expected a number, found bool"),
        ({"quorate": 1}, "status.quorate: expected true or false, found int"),
        ({"node_id": math.nan}, "status.node_id: expected a finite number, found nan"),
        ({"node_id": 10**400}, "status.node_id: expected a finite number, found inf"),
        ({"sync": {"aborted": -1}},
         "status.sync.aborted: expected a non-negative count, found int"),
        ({"sync": {"state": 4}}, "status.sync.state: expected a string, found int"),
        ({"daemon": {"recorder": {"dumper": 1.5}}},
         "status.daemon.recorder.dumper: expected a string or an integer, found float"),
        ({"daemon": {"transport": {"peers": {}}}},
         "status.daemon.transport.peers: expected a list, found dict"),
        ({"daemon": {"transport": {"peers": [1]}}},
         "status.daemon.transport.peers: expected a list of objects, found list"),
        ({"daemon": {"transport": {"peers": [{"node": [], "gone": True}]}}},
         "status.daemon.transport.peers: expected a string, found list"),
        ({"daemon": {"transport": {"peers": 2 * [{"node": 3, "gone": True}]}}},
         "status.daemon.transport.peers[3].gone: duplicate sample for labels 3"),
    ],
)  # fmt: skip
def test_malformed_status_error_names_the_path(status: dict, path: str) -> None:
    with pytest.raises(WireError) as raised:
        measure_status(status)
    assert str(raised.value) == path


def test_null_produces_no_sample() -> None:
    assert not measure([_gauge("a.b")], {"a": None})
    assert not measure([_gauge("a.b")], {"a": {"b": None}})


def test_list_entry_without_key_is_skipped() -> None:
    family = _gauge("peers[node].mtu", metrics.number, "node")
    status = {"peers": [{"mtu": 1}, {"node": "two", "mtu": 2}]}
    assert [each.samples for each in measure([family], status)] == [[(("two",), 2.0)]]


def test_too_many_samples_are_rejected(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(metrics, "METRIC_SAMPLES_MAX", 2)
    family = _gauge("clients.*", metrics.number, "service")
    assert len(measure([family], {"clients": {"a": 1, "b": 2}})[0].samples) == 2
    with pytest.raises(WireError, match=r"too many samples \(maximum 2\)"):
        measure([family], {"clients": {"a": 1, "b": 2, "c": 3}})


def test_sample_limit_fits_largest_cluster() -> None:
    assert METRIC_SAMPLES_MAX >= NODES_MAX * LINKS_MAX


def test_control_characters_in_labels_are_replaced() -> None:
    name = 'a\x1b[1m\n\ud800"\x85'
    values = _values({"daemon": {"log_events": {name: 1}}})
    label = next(labels[1] for labels, value in values.items() if value == 1 and len(labels) == 2)
    assert label == 'a?[1m??"?'


# A small alphabet of troublesome characters; `st.text()` first builds a slow Unicode table.
TEXT = st.lists(st.sampled_from('a0 "\\\n\x1b\x85\u00e4\ud800\U0001f600'), max_size=4).map("".join)
JSON = st.recursive(
    st.none() | st.booleans() | st.integers() | st.floats() | TEXT,
    lambda inner: st.lists(inner, max_size=3) | st.dictionaries(TEXT, inner, max_size=3),
    max_leaves=10,
)


def _paths(part: object, path: tuple = ()) -> Iterator[tuple]:
    """Yield the path of every value in a status."""
    entries = part.items() if isinstance(part, dict) else ()
    if isinstance(part, list):
        entries = enumerate(part)
    for step, child_path in entries:
        yield (*path, step)
        yield from _paths(child_path, (*path, step))


@given(path=st.sampled_from(list(_paths(STATUS))), value=JSON)
def test_corrupted_status_raises_only_wire_error(path: tuple, value: object) -> None:
    status = json.loads(json.dumps(STATUS))
    part = status
    for step in path[:-1]:
        part = part[step]
    part[path[-1]] = value
    try:
        measured = measure_status(status)
    except WireError:
        return
    for _family, samples in measured:
        assert all(math.isfinite(sample.value) for sample in samples)
        assert len({sample.labels for sample in samples}) == len(samples)


# -- metric definitions ----------------------------------------------------------------------------


_type_hints = cache(get_type_hints)
ALL = [family for part in SECTIONS.values() for family in part]


def test_metric_names_are_unique_and_well_formed() -> None:
    names = [family.name for family in ALL]
    assert len(set(names)) == len(names)
    for family in ALL:
        assert NAME.fullmatch(family.name)
        assert family.name.endswith("_total") == (family.kind is Kind.COUNTER)
        assert family.help.endswith(".")
        assert "|" not in family.help + family.source


@in_one_test("family", FAMILIES)
def test_label_count_matches_wildcard_steps(family: Family) -> None:
    many = family.source.count("*") + family.source.count("[") + family.source.count("{")
    adds_one = family.converter is metrics.text_label or family.converter.__name__ == "converter"
    assert len(family.labels) == many + adds_one
    if family.zeros:
        assert many == 1


def test_every_metric_source_is_documented() -> None:
    page = (ROOT / "docs" / "reference" / "status.md").read_text()
    documented = "\n".join(re.findall(r"^\| `([^`]+)` \|", page, re.MULTILINE))
    whole = json.loads(json.dumps(STATUS))
    for source in documented.splitlines():
        list(find(source, whole))  # must not raise
    assert not [
        family.source for family in FAMILIES if not _is_documented(family.source, documented)
    ]


def _is_documented(source: str, documented: str) -> bool:
    """Return True if the page documents `source`, possibly as part of a `{a,b}` group."""
    stem, _, last = source.rpartition(".")
    names = set(last.strip("{}").split(","))
    for line in documented.splitlines():
        start, _, end = line.rpartition(".")
        if start == stem and names <= set(end.strip("{}").split(",")):
            return True
    return False


@in_one_test("family", [family for family in FAMILIES if not family.source.startswith("fencing.")])
def test_metric_source_exists_in_status_model(family: Family) -> None:
    types = [Status]
    for step in family.source.split("."):
        name, is_list, _ = step.partition("[")
        types = [
            _member_type(parent, key) for parent in types for key in name.strip("{}").split(",")
        ]
        if is_list:
            types = [get_args(list_type)[0] for list_type in types]


def _member_type(parent: type, key: str) -> type:
    """Return the type of `key` in a TypedDict or dict type. Raises KeyError if it is unknown."""
    return _type_hints(parent)[key] if is_typeddict(parent) else get_args(parent)[1]
