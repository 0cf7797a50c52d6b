"""Tests of the rules for systemd units. tests/servers checks them against a real systemd."""

import pytest

from unisono.cli.doctor import daemons, unit_rules
from unisono.cli.doctor.report import Cause, Report, State
from unisono.cli.doctor.unit_rules import check_units, read_units, ring_unit

ENABLED = {"UnitFileState": "enabled"}


@pytest.fixture(autouse=True)
def no_dlm_module(monkeypatch, tmp_path):
    monkeypatch.setattr(unit_rules, "DLM_LOCKSPACES", tmp_path / "dlm")


def units(corosync=(), **others):
    settings = {"Id": "corosync.service", "Restart": "no", **dict(corosync)}
    return {"corosync": settings, "unisono": {}, "sbd": {}, "dlm": {}} | others


def texts(found):
    return [finding.text for finding in check_units(found)]


def test_unsafe_settings_matter_only_with_sbd_or_dlm(tmp_path):
    for setting, value in [
        ("Restart", "on-failure"),
        ("RestartForceExitStatus", "KILL"),
        ("StopWhenUnneeded", "yes"),
    ]:
        assert texts(units({setting: value})) == []
        (text,) = texts(units({setting: value}, sbd=ENABLED))
        assert text.startswith(f"{setting}={value} ") and "watchdog" in text
        (text,) = texts(units({setting: value}, dlm={"ActiveState": "active"}))
        assert "locks" in text
    (tmp_path / "dlm").mkdir()
    assert len(texts(units({"Restart": "always"}))) == 1
    assert texts(units(sbd=ENABLED)) == texts({}) == []


def test_sbd_must_not_follow_a_failure():
    assert len(texts(units({"BoundBy": "a.service sbd.service"}, sbd=ENABLED))) == 1
    assert texts(units({"BoundBy": "a.service"}, sbd=ENABLED)) == []


def test_daemon_must_run_under_the_name_that_sbd_depends_on():
    (text,) = texts(units(sbd=ENABLED, unisono=ENABLED))
    assert "starting either unit stops the other" in text
    (text,) = texts(units({"Id": "unisono.service"}, sbd=ENABLED, unisono=ENABLED))
    assert "alias" in text


def test_unit_that_wants_corosync_is_reported_if_it_would_stop_the_daemon():
    for relation in ("WantedBy", "RequiredBy", "BoundBy", "UpheldBy"):
        wanted = {relation: "pvedaemon.service pve-cluster.service"}
        (text,) = texts(units(wanted, unisono=ENABLED))
        assert "wanted by pve-cluster.service, pvedaemon.service." in text
        assert texts(units(wanted)) == []
    for harmless in (
        {"LoadState": "masked"},
        {"LoadState": "not-found"},
        {"Id": "unisono.service"},
    ):
        assert texts(units(wanted | harmless, unisono=ENABLED)) == []
    assert texts(units(unisono=ENABLED)) == []


def test_remedies_name_the_unit_that_runs_the_daemon(tmp_path):
    program = tmp_path / "corosync"
    found = units({"ExecStart": f"{{ path={program} ; argv[]={program} -f }}"})
    assert ring_unit(found) == ring_unit({}) == "unisono"
    program.symlink_to("unisono")
    assert ring_unit(found) == "corosync"
    assert ring_unit(found | {"unisono": {"ActiveState": "active"}}) == "unisono"


def test_unsafe_unit_degrades_a_healthy_daemon(monkeypatch, tmp_path):
    systemctl = tmp_path / "systemctl"
    blocks = "Restart=always\\nId=corosync.service\\n\\nId=a\\n\\nActiveState=active\\n\\nId=b\\n"
    systemctl.write_text(f"#!/bin/sh\nprintf '{blocks}'\n")
    systemctl.chmod(0o755)
    monkeypatch.setenv("PATH", str(tmp_path))
    monkeypatch.setattr("unisono._os.systemd.RUN_DIR", tmp_path)
    monkeypatch.setattr(daemons, "check_daemon", lambda *_: Report(State.HEALTHY))
    assert read_units()["sbd"] == {"ActiveState": "active"}
    report = daemons.check_ring(None, None, 0)
    assert report.state is State.DEGRADED
    assert [finding.cause for finding in report.findings] == [Cause.UNSAFE_UNIT]
    assert daemons.check_ring(tmp_path, None, 0).findings == []
    systemctl.write_text("#!/bin/sh\necho no bus >&2; exit 1\n")
    assert daemons.check_ring(None, None, 0).notes == [
        "the unit was not checked: `systemctl show` failed: no bus"
    ]
