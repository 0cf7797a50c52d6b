"""Tests for the limits on what a host without cluster mode remembers about its VMs."""

import pytest

from unisono.fencing.core import last_runs
from unisono.fencing.core.backend import Inventory, Machine
from unisono.fencing.core.last_runs import LastRuns, Presence, Run, StoredRuns


def having_run(*names: str) -> LastRuns:
    """Return the records of a host on which these VMs have run, and have ended in this order."""
    runs = LastRuns(StoredRuns(), on_elsewhere=lambda _identity: None)
    runs.finish_scan(Inventory(tuple(Machine(name, "", is_on=False) for name in names)), {})
    for name in names:
        runs.set_run(name, Run.ENDED)
    return runs


def test_only_the_latest_runs_of_vanished_vms_are_kept(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(last_runs, "FENCING_GONE_MAX", 2)
    runs = having_run("a", "b", "c", "never ran")
    runs.set_run("never ran", Run.UNSEEN)
    runs.finish_scan(Inventory(()), {})
    assert [*runs.records] == ["b", "c"]


def test_vms_expire_in_the_order_in_which_they_went(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(last_runs, "FENCING_GONE_MAX", 1)
    runs = having_run("a", "b", "migrated")
    runs.set_run("migrated", Run.MIGRATED)
    for names in ("a", ""):
        runs.finish_scan(Inventory(tuple(Machine(name, "", is_on=False) for name in names)), {})
    assert [*runs.records] == ["migrated", "a"]


def test_holders_of_an_expired_vm_stay_known(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(last_runs, "FENCING_GONE_MAX", 0)
    runs = having_run("web")
    runs.on_report("web", "a", "192.0.2.1", Presence.IDLE)
    runs.finish_scan(Inventory(()), {})
    assert not runs.records and runs.find_known() == {"a": ["192.0.2.1"]}


def test_known_and_retired_hosts_are_bounded(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(last_runs, "FENCING_HOSTS_MAX", 1)
    runs = having_run()
    for host in "abc":
        runs.on_proof(host, "192.0.2.1", has_key=True)
    assert [*runs.find_known()] == ["a", "b"] and runs.has_too_many_hosts
    for host in "ab":
        runs.retire(host, 5)
    assert runs.others.retired == {"b": 5} and not runs.has_too_many_hosts


def test_host_does_not_vouch_for_a_vm_that_no_scan_has_found() -> None:
    runs = having_run()
    runs.set_run("web", Run.ENDED)
    assert runs.presence("web") is Presence.IDLE


def test_report_times_are_kept_for_a_limited_number_of_hosts(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """A further host's reports all count, since they can only make this host more cautious."""
    monkeypatch.setattr(last_runs, "FENCING_HOSTS_MAX", 1)
    runs = having_run("web")
    accepted = [runs.is_newest_report("web", host, 5, is_fresh=False) for host in "abab"]
    assert accepted == [True, True, False, True]


def test_holder_that_cannot_be_recorded_ends_the_claim_to_the_last_run(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """This host could not ask it later whether it has started the VM."""
    monkeypatch.setattr(last_runs, "FENCING_HOSTS_MAX", 1)
    runs = having_run("web")
    assert runs.on_report("web", "a", "192.0.2.1", Presence.IDLE)
    assert runs.presence("web") is Presence.ENDED
    assert runs.on_report("web", "b", "192.0.2.2", Presence.IDLE)
    assert runs.presence("web") is Presence.IDLE
    assert runs.records["web"].holders == {"a": ["192.0.2.1"]}
