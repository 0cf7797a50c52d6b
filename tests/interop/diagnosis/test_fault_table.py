"""Injected faults, crossed with `status`, doctor and the live page, on a failed and a healthy host.

Each tool must come to name the cause, as far as it can be known on that host, and none may state a
falsehood on the way. The last node of a cluster fails, and the first one is healthy.
"""

import os
import re
import signal
import time
from collections.abc import Callable, Iterator
from contextlib import closing
from typing import NamedTuple

import pytest

from tests.interop.diagnosis.sites import Sighting, Site
from tests.interop.engine.device_lab import PROGRAMS, DeviceLab
from tests.interop.requirements import skip_without
from tests.rigs.namespaces.secure import secure
from tests.rigs.processes.programs import poll

pytestmark = [pytest.mark.slow, pytest.mark.timeout(300)]

PAGE_SECONDS_MAX = 30
COMMAND_SECONDS_MAX = 15
"""How much longer than the page the commands may take to agree."""
ARBITER = 3
BUSY_LOOP = "while kill -0 $PPID 2>&-; do :; done"
"""It ends with its parent, whose time is limited."""
BUSY_LOOPS = 4
HEALTHY_TITLE = r"^[^\n]*: (ring quorate, store healthy|ring quorate|store healthy)\n"
LOAD = {"paused", "slow_disk"}
"""The causes that a process measures on itself, and that a busy machine really has."""


class Says(NamedTuple):
    """The patterns that the tools must show on one host."""

    status: str
    doctor: str
    page: str


class Row(NamedTuple):
    """A fault. Without a `repair`, the cluster is power-cycled, which clears its history."""

    name: str
    inject: Callable[[Site], object]
    causes: str
    """The causes that doctor may give, including the consequences."""
    untrue: str
    """A pattern of what no tool may say."""
    healthy: Says
    failed: Says
    repair: Callable[[Site], object] | None = None


def everywhere(pattern: str) -> Says:
    return Says(pattern, pattern, pattern)


# -- faults ----------------------------------------------------------------------------------------


def kill_member(site: Site) -> None:
    site.members[3].kill()
    site.members[3].wait()


def freeze_member(site: Site) -> None:
    site.members[3].send_signal(signal.SIGSTOP)


def crowd_daemon(site: Site) -> None:
    """Confine the daemon to a processor with busy loops of its own priority."""
    pid, processor = site.lab.daemons[3].pid, max(os.sched_getaffinity(0))
    os.sched_setaffinity(pid, [processor])
    os.setpriority(os.PRIO_PROCESS, pid, os.nice(0))
    loop = "timeout", "--foreground", "100", "taskset", "-c", processor, "sh", "-c", BUSY_LOOP
    site.loads += [site.network.host(3).start(*loop) for _ in range(BUSY_LOOPS)]


def partition(site: Site) -> None:
    site.network.partition(3)


def lose_packets(site: Site) -> None:
    site.network.drop_on_switch('oifname "port3" meta l4proto udp numgen random mod 100 < 25')


def mute(site: Site) -> None:
    site.network.drop_on_switch('iifname "port3" meta l4proto { udp, tcp }')


def arbiter_lab(site: Site) -> DeviceLab:
    assert isinstance(site.lab, DeviceLab)
    return site.lab


def signal_arbiter(site: Site, number: signal.Signals) -> None:
    arbiter_lab(site).programs[ARBITER].send_signal(number)


def lose_arbiter_in_maintenance(site: Site) -> None:
    lab = arbiter_lab(site)
    lab.stop(2)
    lab.wait_summary("node 2 is stopped", {1: "yes 2"})
    lab.stop_program(ARBITER)


# -- the table -------------------------------------------------------------------------------------

THIRD = r"(host3|10\.77\.0\.3:7000)"
VOTER_ABSENT = rf"voter {THIRD} is absent"
EXITED = r"crashed|was killed|has exited|shut down"
RING_FAULT = r"dropped out|was cut off|link \d is down|No quorum|quorum +NO"
REFUSED = everywhere(r"Cannot query the member: .*Connection refused")
NO_ANSWER = everywhere(r"Cannot query the member: .*(no answer|not answer|not respond)")
SILENT = Says(
    rf"excluded +{THIRD}.*does not answer",
    rf"silent: No packets are arriving from {THIRD}",
    rf"{THIRD}: excluded \(it does not answer",
)
CUT_OFF = Says(
    r"this node's links to .* carry no packets",
    r"This node reaches no other|This node's links to .* carry no packets",
    r"this node's links to .* carry no packets",
)
LOSSY = Says(
    rf"suspect +{THIRD}.*loses too many packets",
    rf"loss: Link 0 of {THIRD}",
    rf"{THIRD}: suspect \(it loses too many packets",
)
OWN_LOSS = Says(
    r"this node's links to .* lose too many packets",
    rf"loss: Link 0 of {THIRD}",
    r"this node's links to .* lose too many packets",
)
MUTE = Says(
    r"this node's links to .* work in only one direction",
    rf"one_way: .*packets from {THIRD}.* do not reach",
    r"this node's links to .* work in only one direction",
)
NO_MAJORITY = "unknown no_quorum voter_absent waiting"
NETWORK_FAULTS = (
    Row("partition", partition, f"silent {NO_MAJORITY}", EXITED, SILENT, CUT_OFF),
    Row("packet loss", lose_packets, "loss", EXITED, LOSSY, OWN_LOSS),
    Row("one-way link", mute, f"silent one_way {NO_MAJORITY}", EXITED, SILENT, MUTE),
)
ON_DAEMONS = (
    Row(
        "killed member",
        kill_member,
        "voter_absent unknown",
        RING_FAULT,
        everywhere(VOTER_ABSENT),
        REFUSED,
        repair=lambda site: site.start_member(3),
    ),
    Row(
        "frozen member",
        freeze_member,
        "voter_absent voter_lagging client_backlog unknown",
        f"{RING_FAULT}|{EXITED}",
        everywhere(r"voter host3 (is absent|is lagging|lags|does not)"),
        NO_ANSWER,
        repair=lambda site: site.members[3].send_signal(signal.SIGCONT),
    ),
    Row(
        "killed daemon",
        lambda site: site.lab.kill(3),
        "crashed silent voter_absent daemon_lost",
        "shut down",
        Says(
            "host3: its daemon has exited", "crashed: host3 .* crashed or was killed", SILENT.page
        ),
        Says("lost its daemon", "crashed: unisonod .* crashed or was killed", "lost its daemon"),
    ),
    Row(
        "frozen daemon",
        lambda site: site.lab.freeze(3),
        "silent voter_absent daemon_lost waiting unknown",
        EXITED,
        SILENT,
        Says(
            "Timed out waiting for the daemon",
            "paused: .*has been stopped by a signal",
            "Timed out waiting for the daemon",
        ),
    ),
    Row(
        "busy host",
        crowd_daemon,
        "latency",
        f"{RING_FAULT}|{EXITED}",
        everywhere(""),  # only doctor on that host can measure it, but none may blame another
        Says("", r"waits \S+ ms for a processor", ""),
    ),
    *NETWORK_FAULTS,
)
WITHOUT_DAEMONS = (
    Row(
        "killed member",
        kill_member,
        "crashed silent voter_absent unknown",
        "shut down|unisonod",
        Says(VOTER_ABSENT, rf"crashed: {THIRD} .* crashed or was killed", VOTER_ABSENT),
        REFUSED,
    ),
    Row(
        "frozen member",
        freeze_member,
        "silent voter_absent unknown",
        f"{EXITED}|unisonod",
        SILENT,
        NO_ANSWER,
    ),
    *NETWORK_FAULTS,
)
NO_ARBITER = everywhere("not voting: corosync-qdevice is not connected to the arbiter at host3")
NOT_THE_ARBITER = "has not given its vote|not communicating"
WITH_ARBITER = (
    Row(
        "killed arbiter",
        lambda site: arbiter_lab(site).stop_program(ARBITER),
        "quorum_device",
        f"{RING_FAULT}|{NOT_THE_ARBITER}",
        NO_ARBITER,
        NO_ARBITER,
        repair=lambda site: arbiter_lab(site).start_program(ARBITER),
    ),
    Row(
        "frozen arbiter",
        lambda site: signal_arbiter(site, signal.SIGSTOP),
        "quorum_device",
        f"{RING_FAULT}|{NOT_THE_ARBITER}",
        NO_ARBITER,
        NO_ARBITER,
        repair=lambda site: signal_arbiter(site, signal.SIGCONT),
    ),
    Row(
        "arbiter cut off from one node",
        lambda site: site.network.drop_on_switch(
            'iifname "port2" oifname "port3"', 'iifname "port3" oifname "port2"'
        ),
        "quorum_device",
        f"{RING_FAULT}|not communicating",
        everywhere("quorum device is not voting on host2"),
        NO_ARBITER,
        repair=Site.mend_network,
    ),
    Row(
        "killed arbiter while a node is stopped",
        lose_arbiter_in_maintenance,
        "stopped other quorum_device no_quorum",
        f"crashed|was killed|{NOT_THE_ARBITER}",
        everywhere("its vote would restore quorum: corosync-qdevice is not connected"),
        Says("Cannot connect to unisonod", "unisonod is not running", "Cannot connect to unisonod"),
    ),
)


# -- the checks ------------------------------------------------------------------------------------


def find_falsehoods(site: Site, row: Row, text: str) -> list[str]:
    """Return the lines that give a wrong cause, or that blame a healthy host."""
    numbers = "".join(map(str, site.lab.nodes[:-1]))
    host = rf"(host[{numbers}]|10\.77\.0\.[{numbers}]:7000)"
    blame = (
        rf"(excluded|suspect) +{host}"
        rf"|{host}( \(node \d+\))?[\s:]+(voter\s+|is )?(absent|lagging|excluded|suspect)"
        r"(?!, or this member is cut off)"
    )
    return [match[0] for match in re.finditer(rf"(?m)^.*({row.untrue}|{blame}).*$", text)]


def assert_truthful(site: Site, row: Row, seen: Sighting) -> None:
    text = f"{seen.status}\n{seen.diagnosis}\n{seen.page}"
    assert not find_falsehoods(site, row, text), str(seen)
    findings = [item for item in seen.findings if item["cause"] not in LOAD]
    assert {item["cause"] for item in findings} <= set(row.causes.split()), str(seen)
    for item in findings:
        # Without daemons, the IDs are digests of the addresses, and only the text identifies them.
        assert item["nodes"] in ([], [site.failed]) or re.search(THIRD, item["text"]), str(seen)
        assert site.healthy not in item["nodes"], str(seen)


def await_pages(site: Site, patterns: dict[int, str], row: Row | None = None) -> None:
    def are_shown() -> bool:
        summaries = {n: site.read_summary(n) for n in patterns}
        text = "\n".join(summaries.values())
        if row and (falsehoods := find_falsehoods(site, row, text)):
            pytest.fail(f"{falsehoods} in\n{text}")
        return all(re.search(patterns[n], summaries[n]) for n in patterns)

    assert poll(are_shown, PAGE_SECONDS_MAX, 0.5), "\n".join(
        f"== host {n}, expected {patterns[n]!r}\n{seen}" for n, seen in site.look().items()
    )


def await_commands(site: Site, row: Row, expected: dict[int, Says]) -> None:
    deadline = time.monotonic() + COMMAND_SECONDS_MAX
    while True:
        is_last, missing = time.monotonic() > deadline, []
        for n, seen in site.look().items():
            assert_truthful(site, row, seen)
            doctor = "\n".join([seen.diagnosis, *seen.notes])
            pairs = zip(expected[n], (seen.status, doctor, seen.summary), strict=True)
            missing += [
                f"host {n} lacks {x!r}\n{seen}" for x, text in pairs if not re.search(x, text)
            ]
        if not missing:
            return
        assert not is_last, "\n".join(missing)


def check(site: Site, row: Row) -> None:
    expected = {site.healthy: row.healthy, site.failed: row.failed}
    all_healthy, is_repaired = dict.fromkeys(expected, HEALTHY_TITLE), False
    try:
        if not site.is_running:
            site.boot()
        await_pages(site, all_healthy)
        row.inject(site)
        await_pages(site, {n: says.page for n, says in expected.items()}, row)
        await_commands(site, row, expected)
        if row.repair:
            row.repair(site)
            await_pages(site, all_healthy)
            is_repaired = True
    finally:
        if not is_repaired:
            site.power_off()


def rows(table: tuple[Row, ...]) -> pytest.MarkDecorator:
    return pytest.mark.parametrize("row", table, ids=[row.name.replace(" ", "_") for row in table])


def open_site(folders: pytest.TempPathFactory, kind: str) -> Iterator[Site]:
    skip_without("chromium", "ip", "nft", "nsenter", "setpriv", "unshare", *PROGRAMS)
    if kind == "arbiter":
        lab = DeviceLab("uu", secure=True)
    else:
        lab = secure("uuu", totem={"token": None, "token_coefficient": None})
    parts = {"has_daemons": kind != "members", "has_members": kind != "arbiter"}
    with lab, closing(Site(lab, folders.mktemp("site"), **parts)) as site:
        yield site


class TestMembersOnDaemons:
    @pytest.fixture(scope="class")
    @staticmethod
    def site(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Site]:
        yield from open_site(tmp_path_factory, "both")

    @rows(ON_DAEMONS)
    def test_tools_name_the_cause(self, site: Site, row: Row) -> None:
        check(site, row)


class TestMembersWithoutDaemons:
    @pytest.fixture(scope="class")
    @staticmethod
    def site(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Site]:
        yield from open_site(tmp_path_factory, "members")

    @rows(WITHOUT_DAEMONS)
    def test_tools_name_the_cause(self, site: Site, row: Row) -> None:
        check(site, row)


class TestDaemonsWithArbiter:
    @pytest.fixture(scope="class")
    @staticmethod
    def site(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Site]:
        yield from open_site(tmp_path_factory, "arbiter")

    @rows(WITH_ARBITER)
    def test_tools_name_the_cause(self, site: Site, row: Row) -> None:
        check(site, row)
