"""Tests of the comparison between the ring's timers and the watchdogs of Proxmox VE and sbd."""

import pytest

from tests.cli.view_status import healthy
from unisono.cli.doctor import unit_rules
from unisono.engine.totem.leases import TERM_TICKS, TICKS_PER_TIMEOUT


@pytest.fixture(autouse=True)
def host(monkeypatch, tmp_path):
    monkeypatch.setattr(unit_rules, "PROXMOX_FILES", [tmp_path / "proxmox"])
    monkeypatch.setattr(unit_rules, "SBD_FILES", [tmp_path / "sbd"])
    monkeypatch.setattr(unit_rules, "read_cluster_options", dict)


def cluster(detection_ms, failover_ms=0, *, size=3, sync_ms=0, software="unisono"):
    return healthy(size) | {
        "failure_detection_ms": detection_ms,
        "failover_timeout_ms": failover_ms,
        "setup": {"device_sync_timeout_ms": sync_ms},
        "releases": [{"node": 2, "software": software}],
    }


def check(status, notes=None, *, has_sbd=False):
    found = unit_rules.check_managers(status, [] if notes is None else notes, has_sbd=has_sbd)
    return [f"{finding.text}. {finding.remedy}" for finding in found]


def test_outage_with_fast_failover_is_the_term_of_a_lease():
    assert unit_rules.worst_outage_seconds(cluster(9_000, 1_000)) == TERM_TICKS / TICKS_PER_TIMEOUT


def test_outage_must_fit_the_watchdog_of_proxmox(tmp_path):
    assert check(cluster(49_500)) == []
    (tmp_path / "proxmox").touch()
    (text,) = check(cluster(49_500, size=32))
    assert "for 49.5 s, but the watchdog allows 45 s" in text
    assert "Set `failover_timeout: 3000`" in text
    assert check(cluster(44_999)) == check(cluster(49_500, 3_000)) == []
    assert "for 48.8 s" in check(cluster(90_000, 30_000))[0]
    assert "`failover_timeout: 8489`" in check(cluster(90_000, size=64))[0]


def test_advice_is_to_lower_the_timers_where_fast_failover_has_no_effect(tmp_path):
    (tmp_path / "proxmox").touch()
    unlinked = cluster(49_500)
    del unlinked["daemon"]["transport"]["peers"]
    for status, obstacle in (
        (cluster(49_500, software="corosync"), "while a member runs Corosync"),
        (cluster(19_500, sync_ms=30_000), "with a quorum device"),
        (unlinked, "on udp and udpu"),
    ):
        (text,) = check(status)
        assert "49.5 s" in text and "totem.token_coefficient" in text
        assert text.endswith(f"`failover_timeout: 3000` has no effect {obstacle}")


def test_outage_must_fit_the_watchdog_of_sbd_without_a_disk(tmp_path):
    (tmp_path / "sbd").write_text("SBD_WATCHDOG_TIMEOUT=6\n")
    (text,) = check(cluster(8_030), has_sbd=True)
    assert "allows 6 s" in text and "`failover_timeout: 2000`" in text
    assert check(cluster(8_030, 2_000), has_sbd=True) == check(cluster(8_030)) == []
    assert check(cluster(5_999), has_sbd=True) == []


def test_outage_is_only_noted_if_sbd_has_a_disk(tmp_path, monkeypatch):
    (tmp_path / "sbd").write_text("SBD_DEVICE=/dev/vdb\nSBD_WATCHDOG_TIMEOUT=60\n")
    header = "Timeout (watchdog) : 15\nTimeout (msgwait)  : 30\n"
    monkeypatch.setattr(unit_rules, "run_tool", lambda *_: header)
    notes = []
    assert check(cluster(20_000), notes, has_sbd=True) == []
    (note,) = notes
    assert "allows 15 s" in note and "`failover_timeout: 3000`" in note
