"""Unisono's own units, started under a real systemd with their sandboxes."""

import pytest

from tests.servers.service_hosts import (
    FILE,
    PACKAGE,
    append,
    hosts,
    journal,
    outcome,
    reset,
    show,
    wait_for,
)
from unisono._os.command import EXIT_REFUSED
from unisono.replication.storage.layout import RESTORE_MARKER

pytestmark = [pytest.mark.slow, pytest.mark.root, pytest.mark.timeout(1800)]
SET_UP = {
    "unisono-aisd": """
        unisono auth keygen -k /etc/unisono-aisd.key; chown unisono-aisd /etc/unisono-aisd.key
        printf 'ais {\\nadmit: uid=root\\n}\\n' >/etc/unisono-aisd.conf
        printf 'logging {\\nto_syslog: yes\\n}' >>/etc/unisono-aisd.conf
    """,
    "unisono-fenced": "unisono-fenced -c --listener tcp --backend null --uri web1",
    "unisono-member": "",
    "unisono-metrics": "",
}
PROBES = {
    "unisono-aisd": "unisono ais status && unisono ais list",
    "unisono-fenced": "unisono fence list --ipaddr 127.0.0.1 | grep web1",
    "unisono-member": "unisono lock job -- unisono data set shop colour red && "
    "unisono data get shop colour | grep red",
    "unisono-metrics": "exec 3<>/dev/tcp/127.0.0.1/9166; "
    "printf 'GET /metrics HTTP/1.0\\r\\n\\r\\n' >&3; grep '^unisono_up 1' <&3",
}


@pytest.fixture(scope="module")
def booted():
    with hosts(PACKAGE, 1) as (host,):
        host.check("\n".join(SET_UP.values()))
        yield host


@pytest.fixture
def host(booted):
    """Provide a host that is configured as a cluster of one."""
    reset(booted)
    booted.check(f"sed -i -z 's/ *node {{[^}}]*two[^}}]*}}//' {FILE}")
    for user in ("hacluster", "unisono-aisd", "unisono-metrics"):
        append(booted, f"uidgid {{\nuid: {user}\n}}")
    return booted


def test_ring_unit_serves_reloads_and_reports_failures(host):
    host.check(f"sed -i /sched_rr/d {FILE}")
    host.check("systemctl start unisono; runuser -u hacluster -- corosync-cmapctl -g totem.version")
    assert show(host, "StatusText", "unisono") == "Members[1]: 1; quorate"
    has_real_time = host.run("systemd-run --wait chrt -r 99 true")[0] == 0
    assert ("SCHED_RR" in host.check("chrt -p $(cat /run/corosync.pid)")) == has_real_time
    host.check("systemctl reload unisono")
    append(host, "logging {")
    assert host.run("systemctl reload unisono")[0] == 1
    assert show(host, "ActiveState", "unisono") == "active"
    host.check("systemctl stop unisono")
    assert outcome(host, "unisono") == ("success", 0)
    assert host.check("ls /dev/shm") == ""
    assert host.run(f"rm {FILE}; systemctl start unisono")[0] == 1
    assert "No such file" in show(host, "StatusText", "unisono")


@pytest.mark.parametrize("unit", SET_UP)
def test_unit_serves_restarts_after_a_crash_and_stops(host, unit):
    host.check(f"systemctl start corosync; systemctl start {unit}")
    host.wait_until(PROBES[unit])
    lines = journal(host, show(host, "InvocationID", unit))
    assert len([line for line in lines if "starting up" in line]) <= 1
    assert not [line for line in lines if "Traceback" in line or "not permitted" in line]
    host.check(f"systemctl kill --kill-whom=main --signal=KILL {unit}")
    wait_for(host, "NRestarts", "1", unit)
    host.wait_until(PROBES[unit])
    host.check(f"systemctl stop {unit}")
    assert outcome(host, unit) == ("success", 0)


def test_unconfigured_member_waits_for_the_daemon_and_survives_its_restart(host):
    unit = "unisono-member"
    host.check(f"systemctl start {unit}")  # it returns, so that a boot can continue
    assert show(host, "SubState", unit) == "running"
    assert "daemon" in show(host, "StatusText", unit)
    assert host.run("unisono lock job --timeout=1 -- true")[0] == 69
    for verb in ("start", "restart"):
        host.check(f"systemctl {verb} corosync")
        host.wait_until(PROBES[unit])
    assert host.run("runuser -u nobody -- unisono data set shop colour blue")[0] == 4
    host.check(f"systemctl stop {unit}")


def test_member_that_refuses_its_data_is_not_restarted(host):
    unit, directory = "unisono-member", "/var/lib/unisono-member"
    host.check(f"install -d -o {unit} {directory}; touch {directory}/{RESTORE_MARKER}")
    status, _ = host.run(f"systemctl start corosync; systemctl start {unit}")
    state = show(host, "SubState", unit), *outcome(host, unit)
    host.check(f"rm {directory}/{RESTORE_MARKER}; systemctl start {unit}")
    host.wait_until(PROBES[unit])
    host.check(f"systemctl stop {unit}")
    assert status == 1
    assert state == ("failed", "exit-code", EXIT_REFUSED)


@pytest.mark.parametrize(
    ("unit", "file"),
    [("unisono-aisd", "/etc/unisono-aisd.conf"), ("unisono-fenced", "/etc/fence_virt.conf")],
)
def test_reload_of_an_invalid_file_fails(host, unit, file):
    host.check(f"systemctl start corosync; systemctl start {unit}; cp -p {file} /run/saved")
    run = show(host, "InvocationID", unit)
    append(host, "logging {", file)
    status, _ = host.run(f"systemctl reload {unit}")
    host.check(f"cp -p /run/saved {file}; systemctl reload {unit}")
    host.wait_until(f"journalctl _SYSTEMD_INVOCATION_ID={run} | grep 'Configuration reloaded'")
    assert status == 1
    assert show(host, "InvocationID", unit) == run
    host.check(f"{PROBES[unit]}; systemctl stop {unit}")


def test_ring_unit_creates_its_directories_and_keeps_their_modes(host):
    directories = "/var/lib/corosync /var/log/corosync"
    host.check(f"rm -r {directories}; systemctl start unisono; ls /var/lib/corosync/ringid_1")
    host.wait_until("test -s /var/log/corosync/corosync.log")
    host.check(f"chmod 750 {directories}; systemctl restart unisono")
    assert host.check(f"stat -c %a {directories}; chmod 755 {directories}").split() == ["750"] * 2
    host.check("systemctl stop unisono")


def test_doctor_names_the_unit_that_runs_the_daemon(host):
    """Starting unisono.service instead would conflict with Pacemaker."""
    status, output = host.run("unisono doctor")
    assert status == 1 and "`systemctl start corosync`" in output
    assert "Fix this error" not in output  # the key of unisono-aisd rightly belongs to its user
