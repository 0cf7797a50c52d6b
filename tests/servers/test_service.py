"""What systemctl, pcs and crmsh do to corosync.service and its process, under a real systemd.

Every test runs against stock Corosync as the control, and against both ways of replacing it.
docs/reference/service.md lists the operations and the intended differences.
"""

import json
import re

import pytest

from tests.servers.service_hosts import (
    DROP_IN,
    FILE,
    PACKAGE,
    STOCK,
    append,
    hosts,
    journal,
    outcome,
    override,
    reset,
    show,
    wait_for,
)

pytestmark = [pytest.mark.slow, pytest.mark.root, pytest.mark.timeout(1800)]
QUORATE = "corosync-quorumtool -s | grep -q 'Quorate: *Yes'"
PACEMAKER_IS_UP = "crmadmin --status one | grep -Eq 'S_(IDLE|NOT_DC|PENDING|ELECTION|INTEGRATION)'"
BAD_FILE = "logging {"


@pytest.fixture(scope="module", params=[STOCK, PACKAGE, DROP_IN])
def route(request):
    return request.param


@pytest.fixture(scope="module")
def booted(route):
    with hosts(route, 2) as both:
        yield both


@pytest.fixture
def one(booted):
    for host in booted:
        reset(host)
    return booted[0]


@pytest.fixture
def two(booted, one):
    """Provide the second node of a running, quorate cluster."""
    for host in booted:
        host.check("systemctl start corosync")
    for host in booted:
        host.wait_until(QUORATE)
    return booted[1]


def is_unisono(host):
    return host.run("corosync-cmapctl -g totem.version && unisono status --seconds 0")[0] == 0


# -- systemctl -------------------------------------------------------------------------------------


def test_start_restart_and_stop(one, route):
    assert one.run("systemctl is-active corosync") == (3, "inactive")
    one.check("systemctl start corosync; corosync-cmapctl -g totem.cluster_name")
    assert is_unisono(one) == (route != STOCK)
    first = show(one, "MainPID")
    assert one.run("systemctl reload corosync")[0] == 3
    one.check("systemctl reload-or-restart corosync")
    assert show(one, "MainPID") not in (first, "0")
    one.check("systemctl stop corosync")
    assert outcome(one) == ("success", 0)
    assert one.run("pgrep -x 'corosync|unisono.*'") == (1, "")
    assert not one.path("/run/corosync.pid").exists()


def test_enable_disable_and_mask_keep_the_daemon(one, route):
    for command, state in [
        ("systemctl enable corosync", "enabled"),
        ("systemctl disable corosync", "disabled"),
        ("pcs cluster enable", "enabled"),
        ("pcs cluster disable", "disabled"),
        ("systemctl mask corosync; ! systemctl start corosync", "masked"),
        ("systemctl unmask corosync", "disabled"),
    ]:
        one.check(command)
        assert one.run("systemctl is-enabled corosync") == (int(state != "enabled"), state)
    one.check("systemctl start corosync")
    assert is_unisono(one) == (route != STOCK)


@pytest.mark.parametrize(
    ("fault", "hint"),
    [
        (f"echo '{BAD_FILE}' >>{FILE}", "brace|closed"),
        (f"rm {FILE}", "No such file"),
        ("rm /etc/corosync/authkey", "authkey"),
    ],
)
def test_bad_configuration_fails_with_8(one, fault, hint):
    one.check(fault)
    assert one.run("corosync -t")[0] == one.run("corosync")[0] == 8
    assert one.run("systemctl start corosync")[0] == 1
    assert outcome(one) == ("exit-code", 8)
    invocation = show(one, "InvocationID")
    one.wait_until(f"journalctl -o cat -u corosync -n 8 | grep -E '{hint}'")
    assert len([line for line in journal(one, invocation) if re.search(hint, line)]) <= 1


def test_options_come_from_the_defaults_file(one):
    one.check(f"sed s/shop/other/ {FILE} >/run/other.conf")
    append(one, 'COROSYNC_OPTIONS="-c /run/other.conf -l /run/other.pid"', "/etc/default/corosync")
    one.check("systemctl start corosync")
    assert one.check("corosync-cmapctl -g totem.cluster_name").endswith("= other")
    assert one.check("cat /run/other.pid") == show(one, "MainPID")


def test_stop_tells_the_other_nodes_why(one, two):
    one.check("systemctl stop corosync")
    two.wait_until("corosync-quorumtool -s | grep -q 'Quorate: *No'")
    lines = journal(two, show(two, "InvocationID"))
    assert any("Node 1 was shut down by sysadmin" in line for line in lines)


def test_journal_has_each_line_once(one, two):
    one.wait_until("journalctl -t corosync -n 20 | grep 'Members.2.: 1 2'")
    lines = journal(one, show(one, "InvocationID"))
    assert len([line for line in lines if "starting up" in line]) == 1


def test_status_follows_members_and_quorum(one, two, route):
    if route == STOCK:
        assert show(one, "StatusText") == ""
        return
    wait_for(one, "StatusText", r"Members\[2\]: 1 2; quorate")
    two.check("systemctl stop corosync")
    wait_for(one, "StatusText", r"Members\[1\]: 1; not quorate")


# -- the process -----------------------------------------------------------------------------------


def test_process_is_found_by_name(one):
    one.check("systemctl start corosync")
    crmsh = "from crmsh.crash_test.utils import get_process_status as f; print(f('corosync')[1])"
    for command in (
        "pidof corosync",
        "pgrep -x corosync",
        "ps -C corosync -o pid=",
        "cat /run/corosync.pid",
        f'python3 -c "{crmsh}"',
    ):
        assert one.check(command) == show(one, "MainPID"), command


def test_version_and_check_work_beside_the_daemon(one):
    one.check("systemctl start corosync; corosync -t")
    assert re.search(r"version '3\.\d+\.\d+'", one.check("corosync -v").splitlines()[0])
    assert one.run("corosync -f")[0] == 18
    assert one.check("cat /run/corosync.pid") == show(one, "MainPID")


@pytest.mark.parametrize(
    ("command", "status", "is_failure"),
    [
        ("corosync-cfgtool -H", 0, False),
        ("systemctl kill corosync", 0, False),
        ("killall -TERM corosync", 0, False),
        ("killall -INT corosync", 0, False),
        ("killall -QUIT corosync", 0, False),
        ("killall -9 corosync", 9, True),
        ("killall -SEGV corosync", 11, True),
        ("systemctl kill --signal=KILL corosync", 9, True),
        ("pcs cluster kill", 9, True),
    ],
)
def test_daemon_ends_and_stays_down(one, route, command, status, is_failure):
    one.check(f"systemctl start corosync; {command}")
    result, actual = outcome(one)
    assert actual == status
    # The stop command in Debian's unit fails if the daemon has already exited.
    if is_failure or route == PACKAGE:
        assert (result != "success") == is_failure
    assert one.run("pidof corosync")[0] == 1


def test_kill_from_a_peer_is_a_failure(one, two, route):
    two.check("corosync-cfgtool -k 1")
    assert outcome(one) == ("exit-code", 255)
    assert route == STOCK or show(one, "StatusText").startswith("Stopped: Killed by node 2")


def test_node_with_an_older_file_exits(one, two, route):
    one.check("systemctl stop corosync")
    two.check(f"sed -i 's/config_version: 1/config_version: 2/' {FILE}; corosync-cfgtool -R")
    one.run("systemctl start corosync")
    assert outcome(one)[1] == (0 if route == STOCK else 255)


def test_reload_and_log_rotation(one, two):
    for host in (one, two):
        host.check(f"sed -i 's/token: 10000/token: 11000/' {FILE}")
    one.check("pcs cluster reload corosync; crm corosync reload; killall -USR2 corosync")
    two.wait_until("corosync-cmapctl -g runtime.config.totem.token | grep 11000")
    one.check("logrotate --force /etc/logrotate.d/corosync; corosync-cfgtool -R")
    one.wait_until("grep -q ' corosync ' /var/log/corosync/corosync.log")
    one.check("corosync-blackbox >/dev/null; ls /var/lib/corosync/fdata")


# -- the programs above the daemon -----------------------------------------------------------------


@pytest.mark.parametrize("tool", ["pcs", "crm"])
def test_cluster_start_and_stop(one, two, route, tool):
    one.check(f"{tool} cluster start")
    one.wait_until(PACEMAKER_IS_UP)
    status, output = one.run("corosync-cfgtool -H")
    assert "Could not shutdown" in output and status == (route == PACKAGE)
    one.check("pcs cluster stop --force" if tool == "pcs" else "crm cluster stop")
    assert outcome(one) == ("success", 0)
    assert show(one, "ActiveState", "pacemaker") == "inactive"
    one.check(f"{tool} cluster start")
    one.wait_until(QUORATE)


def test_cluster_destroy_leaves_a_disabled_service(one, route):
    one.check(f"systemctl enable --now corosync; cp -a /etc/corosync /run/saved-{route}")
    one.check(f"pcs cluster destroy --force; test ! -e {FILE}")
    assert one.run("systemctl is-enabled corosync; pidof corosync") == (1, "disabled")
    one.check(f"cp -a /run/saved-{route}/. /etc/corosync; systemctl start corosync")
    assert is_unisono(one) == (route != STOCK)


def test_quorum_device_starts_and_stops_with_the_service(one, booted):
    device = "device {\\nmodel: net\\nvotes: 1\\nnet {\\nhost: two\\ntls: off\\n}\\n}"
    one.check(f"sed -i '/provider:/a {device}' {FILE}")
    override(
        booted[1], "corosync-qnetd", "[Service]\nExecStart=\nExecStart=corosync-qnetd -f -s off"
    )
    booted[1].check("systemctl restart corosync-qnetd")
    one.check("systemctl start corosync-qdevice")
    one.wait_until(QUORATE)
    one.check("systemctl stop corosync")
    assert outcome(one) == ("success", 0)
    # It exits with 1 if the stop signal ends its heuristics worker first.
    assert show(one, "ActiveState", "corosync-qdevice") in ("inactive", "failed")


def test_unit_allows_what_corosync_needs(one):
    """Unprivileged clients, real-time priority, log files anywhere, and privileged drop-ins."""
    one.check("install -d -o hacluster -m 700 /home/logs; chmod 750 /var/log/corosync")
    one.check(f"sed -i 's,/var/log/corosync,/home/logs,' {FILE}")
    one.check(f"sed -i /sched_rr/d {FILE}")
    append(one, "uidgid {\nuid: hacluster\n}")
    override(one, "corosync", "[Service]\nExecStartPre=cp /proc/self/status /run/status")
    one.check("systemctl start corosync; runuser -u hacluster -- corosync-cmapctl -g totem.version")
    one.wait_until("test -s /home/logs/corosync.log")
    assert one.check("stat -c %a /var/log/corosync") == "750"
    has_real_time = one.run("systemd-run --wait chrt -r 99 true")[0] == 0
    assert ("SCHED_RR" in one.check("chrt -p $(pidof corosync)")) == has_real_time
    assert (show(one, "DevicePolicy"), show(one, "PrivateDevices")) == ("auto", "no")
    privileges = "grep -E '^(CapEff|NoNewPrivs|Seccomp_filters)'"
    unconfined = one.check(f"systemd-run -q --pipe {privileges} /proc/self/status")
    assert one.check(f"{privileges} /run/status") == unconfined


# -- sbd -------------------------------------------------------------------------------------------


def start_with_sbd(host, setting):
    """Start the stack with sbd's own unit, and return the ID of its run.

    A container has no watchdog, so the unit runs `sleep`. The real sbd disarms it when stopped.
    """
    stand_in = "Type=simple\nPIDFile=\nExecStart=\nExecStart=sleep infinity"
    override(host, "sbd", f"[Service]\n{stand_in}")
    override(host, "corosync", f"[Unit]\nRequires=sbd.service\n{setting}")
    host.check("systemctl start pacemaker")
    host.wait_until(PACEMAKER_IS_UP)
    return show(host, "InvocationID", "sbd")


def unsafe_settings(host):
    report = json.loads(host.run("unisono doctor --json")[1])["daemons"]["unisonod"]
    return [each["text"] for each in report["findings"] if each["cause"] == "unsafe_unit"]


@pytest.mark.parametrize("fault", ["kill", "watchdog", "stop timeout"])
def test_failure_does_not_stop_sbd(one, route, fault):
    """systemd ends the daemon, and Pacemaker's restart then fails on the file."""
    setting = "TimeoutStopSec=2"
    if fault == "watchdog":  # Corosync never pings it, so allow time for Pacemaker to start
        setting = "WatchdogSec=60"
    sbd = start_with_sbd(one, f"[Service]\n{setting}")
    assert route == STOCK or unsafe_settings(one) == []
    append(one, BAD_FILE)
    daemon = show(one, "InvocationID")
    one.check("killall -9 corosync" if fault == "kill" else "killall -STOP corosync")
    if fault == "stop timeout":  # systemd stops it without a job, and the frozen daemon times out
        override(one, "corosync", "[Service]\nRuntimeMaxSec=1")
    one.wait_until(f"journalctl INVOCATION_ID={daemon} | grep 'Failed with result'")
    one.run("systemctl kill --signal=KILL pacemaker")
    wait_for(one, "ExecMainStatus", "8")
    assert (show(one, "ActiveState", "sbd"), show(one, "InvocationID", "sbd")) == ("active", sbd)


@pytest.mark.parametrize(
    "setting",
    [
        "[Service]\nRestart=on-failure",
        "[Service]\nRestartForceExitStatus=SIGKILL",
        "PropagatesStopTo=sbd.service",
    ],
)
def test_doctor_flags_settings_that_stop_sbd(one, route, setting):
    sbd = start_with_sbd(one, setting)
    if route != STOCK:
        (text,) = unsafe_settings(one)
        assert setting.split("\n")[-1].partition("=")[0] in text
    one.check("killall -9 corosync")
    one.wait_until(f"journalctl INVOCATION_ID={sbd} | grep Stopped")
