"""Tests for the output of `unisono metrics` and the status keys that it is derived from."""

import re
import sys
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from tests.cli.scrapes import (
    NAMES,
    OPENMETRICS,
    expected_samples,
    parse_openmetrics,
    parse_text,
    query_status,
    read_values,
    run_metrics,
)
from tests.cli.status_model import assert_output_matches_model
from unisono import blocking
from unisono._daemon.exposition import PageCache, expose
from unisono._daemon.metrics import Kind, find
from unisono.store.metrics import FAMILIES, measure_down, measure_status

ROOT = Path(__file__).resolve().parents[2]


@pytest.mark.long
def test_printed_metrics_match_daemon_status(pair: Path) -> None:
    before = expected_samples(query_status(pair))
    result = run_metrics("--instance", pair)
    after = expected_samples(query_status(pair))
    assert (result.returncode, result.stderr) == (0, "")
    values = read_values(result.stdout)
    assert set(values) == set(before) == set(after)
    # This pair reports every status key, so only the metrics of other programs may be missing.
    others = {name for name in NAMES if name.startswith(("unisono_fencing_", "unisono_store_"))}
    others.add("unisono_reload_waits_for")  # the tests of reloads see it
    others |= {"unisono_arbiter_connected", "unisono_heuristics_pass"}  # see test_quorum_device.py
    others |= {"unisono_watchdog_armed", "unisono_watchdog_timeout_seconds"}  # see test_devices.py
    assert {name[0] for name in values} == set(NAMES) - others
    for name, value in values.items():
        if NAMES[name[0]].kind is Kind.COUNTER:
            assert before[name] <= value <= after[name], name
    assert values["unisono_up",] == 1
    for name in ("node_id", "members", "quorate", "ring_sequence"):
        assert values[f"unisono_{name}",] == after[f"unisono_{name}",]
    assert values["unisono_members",] == 2
    assert values["unisono_link_up", "2", "0"] == 1
    assert 0 < values["unisono_link_latency_seconds", "2", "0"] < 1
    assert values["unisono_votes", "total"] == 2
    assert values["unisono_ring_token_visits_total",] > 0
    assert values["unisono_transport_received_bytes_total",] > 0


def expand_source(source: str) -> list[str]:
    """Expand `a.{b,c}` to `a.b` and `a.c`."""
    start, brace, names = source.partition("{")
    return [start + name for name in names.removesuffix("}").split(",")] if brace else [source]


@pytest.mark.long
def test_every_daemon_counter_is_exported(pair: Path) -> None:
    status = query_status(pair)
    transport = status["daemon"]["transport"]
    counted = {f"daemon.ring_counters.{name}" for name in status["daemon"]["ring_counters"]}
    counted |= {f"daemon.transport.{name}" for name in transport if type(transport[name]) is int}
    counted -= {"daemon.transport.generation"}  # not a counter: it resets
    counted -= {"daemon.ring_counters.consensus_timeouts_in_a_row"}  # also resets
    assert counted <= {name for family in FAMILIES for name in expand_source(family.source)}
    frames = transport["peers"][0]["frames"]
    values = expected_samples(status)
    of_frames = ("unisono_peer_frames_total", "unisono_peer_packets_dropped_total")
    assert {name[2] for name in values if name[0] in of_frames} == set(frames)


TYPES = {
    "number": (int, float),
    "true or false": bool,
    "text": str,
    "list": list,
    "object": dict,
}
ROW = re.compile(r"^\| `([^`]+)` \| ([^|]+) \| [^|]+ \| ([^|]*) ?\|$", re.MULTILINE)
TESTED_ELSEWHERE = (
    "with knet",
    "with more than about 10,000",
    "while it is pending",
    "while corosync-qdevice answers",
    "with a watchdog",
)
"""Conditions that the tests of knet, the stream service, reloads and devices cover instead."""


@pytest.mark.long
def test_documented_status_keys_exist(pair: Path, instance: Path) -> None:
    rows = ROW.findall((ROOT / "docs" / "reference" / "status.md").read_text())
    assert len(rows) > 40
    with blocking.connect(pair) as node, node.group("orders"):
        secure = query_status(pair)
    plain = query_status(instance)
    assert_output_matches_model(secure)
    for source, kind, condition in rows:
        if condition.strip() in TESTED_ELSEWHERE:
            continue
        statuses = [secure] if condition.strip() else [secure, plain]
        if "groups.*" in source:
            statuses = [secure]  # only this daemon has a group
        for status in statuses:
            found = list(find(source, status))
            names = re.findall(r"\{([^}]+)\}", source)
            assert len(found) >= (len(names[0].split(",")) if names else 1), source
            for _labels, value in found:
                assert isinstance(value, TYPES[kind]), source
                assert isinstance(value, bool) == (kind == "true or false"), source


def test_missing_daemon_prints_up_0_and_error(tmp_path: Path) -> None:
    result = run_metrics("--instance", tmp_path)
    assert result.returncode == 1
    assert result.stderr.count("\n") == 1
    assert "is it running?" in result.stderr
    assert read_values(result.stdout) == {("unisono_up",): 0.0}


def test_missing_prometheus_client_prints_install_hint(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setitem(sys.modules, "prometheus_client", None)
    result = run_metrics("--instance", tmp_path)
    assert (result.returncode, result.stdout) == (1, "")
    assert result.stderr.count("\n") == 1
    assert "-m pip install prometheus-client" in result.stderr


# -- encoding --------------------------------------------------------------------------------------


@given(
    parts=st.lists(
        st.sampled_from(
            ["application/openmetrics-text", "text/plain", ";", ",", "=", "version", "version=",
             "escaping=", "allow-utf-8", "1", "0", ".", "x", " ", "\xa0", "\xb2"],
        ),
        max_size=12,
    )
)  # fmt: skip
def test_body_matches_content_type_for_any_accept_header(parts: list[str]) -> None:
    text, content_type = expose(measure_down(), "".join(parts))
    is_openmetrics = content_type.startswith("application/openmetrics-text")
    parse = parse_openmetrics if is_openmetrics else parse_text
    assert read_values(text.decode(), parse) == {("unisono_up",): 0.0}


def test_special_characters_in_labels_round_trip() -> None:
    name = '/var/log/a "b"\\n{c="d"} #\u00fc'
    status = {"daemon": {"log_lines_lost": {name: 3}}}
    for accept, parse in (("", parse_text), (OPENMETRICS, parse_openmetrics)):
        text = expose(measure_status(status), accept)[0].decode()
        assert read_values(text, parse)["unisono_log_lines_lost_total", name] == 3
    assert read_values(expose(measure_down())[0].decode()) == {("unisono_up",): 0.0}


def test_page_is_encoded_again_only_for_other_metrics_or_another_format() -> None:
    pages = PageCache()
    up = measure_status({"daemon": {"log_lines_lost": {"file": 3}}})
    for measured, accept in (up, ""), (up, OPENMETRICS), (measure_down(), OPENMETRICS):
        page = pages.expose(measured, accept)
        assert page == expose(measured, accept)
        assert pages.expose([*measured], accept) is page
