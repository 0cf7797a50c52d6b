"""Injected faults that heal, crossed with the history that every host then gives.

The page in a browser, `status --json` and `doctor --json` must list what the test did as one
incident, within two seconds or within the bounds that they show.
"""

import json
import re
import signal
import time
from collections.abc import Callable, Iterator
from contextlib import closing
from typing import Any, NamedTuple

import pytest

from tests.interop.diagnosis.sites import Site
from tests.interop.engine.two_links import add_second_link
from tests.interop.requirements import skip_without
from tests.rigs.namespaces.conf import CONF_PATH
from tests.rigs.namespaces.ring import UNISONO
from tests.rigs.namespaces.secure import secure
from tests.rigs.processes.programs import poll

pytestmark = [pytest.mark.slow, pytest.mark.timeout(300)]

TOLERANCE_SECONDS = 2.0
FAULT_SECONDS = 13
"""Long enough for the ring to give up a silent node."""
SETTLE_SECONDS_MAX = 20
LOAD = r"did not run|waited for a processor|took .* ms|retransmissions|was paused"
"""What a process measures on itself, and a busy machine really has."""
OUTAGE = "the store was unavailable"
ABSENCE = "the voter host3 was absent"


class Row(NamedTuple):
    """A fault, the text of its incident, and those of the store's events that belong to it."""

    name: str
    inject: Callable[[Site], object]
    heal: Callable[[Site], object]
    incident: str
    store: tuple[str, ...] = ()
    summary: str = ""
    """What the top of both pages must say while the fault lasts."""
    cause: str = ""
    """That of doctor's finding about the ring afterwards, if it has one."""


def kill_members(*nodes: int) -> Callable[[Site], None]:
    def inject(site: Site) -> None:
        for n in nodes:
            site.members[n].kill()
        for n in nodes:
            site.members[n].wait()

    return inject


def start_members(*nodes: int) -> Callable[[Site], object]:
    return lambda site: [site.start_member(n) for n in nodes]


def restart_the_only_witness(site: Site) -> None:
    kill_members(1, 2)(site)
    time.sleep(4)
    kill_members(3)(site)
    site.start_member(3)


def start_daemon(site: Site) -> None:
    site.lab.start(3, client=False)


def signal_daemon(number: signal.Signals) -> Callable[[Site], None]:
    return lambda site: site.lab.daemons[3].send_signal(number)


def cut_second_link(site: Site) -> None:
    address = site.network.addresses(3)[1]
    site.network.drop_on_switch(f"ip6 saddr {address}", f"ip6 daddr {address}")


KILLED = Row(
    "killed daemon",
    lambda site: site.lab.kill(3),
    start_daemon,
    "host3: its daemon has exited",
    (ABSENCE,),
    cause="crashed",
)
CUT_OFF = Row(
    "partition",
    lambda site: site.network.partition(3),
    Site.mend_network,
    "host3 was cut off",
    (ABSENCE,),
    cause="silent",
)
STOPPED = Row(
    "stopped daemon",
    lambda site: site.lab.stop(3),
    start_daemon,
    "host3 left cleanly",
    (ABSENCE,),
    cause="stopped",
)
ALL_KILLED = Row("killed all members", kill_members(1, 2, 3), start_members(1, 2, 3), OUTAGE)
ONE_LINK = (
    Row("killed member", kill_members(3), start_members(3), ABSENCE),
    Row("killed majority", kill_members(1, 2), start_members(1, 2), OUTAGE),
    Row("restart in an outage", restart_the_only_witness, start_members(1, 2), OUTAGE),
    ALL_KILLED,
    KILLED,
    Row(
        "frozen daemon",
        signal_daemon(signal.SIGSTOP),
        signal_daemon(signal.SIGCONT),
        "host3 was frozen",
        (ABSENCE,),
        cause="paused",
    ),
    CUT_OFF,
)
TWO_LINKS = (
    KILLED,
    STOPPED,
    ALL_KILLED,
    Row(
        "lost link",
        cut_second_link,
        Site.mend_network,
        "host3 to host1 and host2: link 1 is down",
        summary="redundancy is lost: link 1 of host3 is down",
        cause="link_down",
    ),
)


# -- the checks ------------------------------------------------------------------------------------


class Fault(NamedTuple):
    """When the test began to inject a fault, when it had healed it, and when all had recovered."""

    start: float
    healed: float
    recovered: float


def list_causes(fault: Fault, incidents: list[dict[str, Any]]) -> list[dict[str, Any]]:
    recent = [x for x in incidents if (x["end"] or x["start"]) > fault.start or x["is_ongoing"]]
    return [x for x in recent if not re.search(LOAD, x["text"])]


def find_errors(row: Row, fault: Fault, incidents: list[dict[str, Any]]) -> Iterator[str]:
    """Yield how a history in the format of `--json` differs from what the test did."""
    causes = list_causes(fault, incidents)
    if len(causes) != 1 or row.incident not in causes[0]["text"]:
        yield f"expected only {row.incident!r}"
        return
    (cause,) = causes
    if cause["count"] != 1:
        yield "it is counted more than once"
    for text in row.incident, *row.store:
        parts = [x for x in (cause, *cause["consequences"]) if text in x["text"]]
        if len(parts) != 1 or parts[0]["end"] is None:
            yield f"expected {text!r} once, with its end"
            continue
        start, margin, end = (parts[0][key] for key in ("start", "margin_seconds", "end"))
        if not start - margin - TOLERANCE_SECONDS <= fault.start <= start + TOLERANCE_SECONDS:
            yield f"{text!r} began at {fault.start}"
        if not fault.healed - TOLERANCE_SECONDS <= end <= fault.recovered + TOLERANCE_SECONDS:
            yield f"{text!r} ended between {fault.healed} and {fault.recovered}"


def find_wrong_findings(row: Row, start: float, doctor: dict[str, Any]) -> Iterator[str]:
    """Yield how doctor's findings about the ring since `start` differ from the incident."""
    findings = doctor["daemons"]["unisonod"]["findings"]
    recent = [x for x in findings if (x["end"] or x["start"] or 0) > start]
    told = [(x["cause"], x["nodes"]) for x in recent if not re.search(LOAD, x["text"])]
    if told != [(row.cause, [3])] * bool(row.cause):
        yield f"expected the cause {row.cause!r}: {recent}"


def compare_hosts(site: Site, row: Row, fault: Fault) -> Iterator[str]:
    agreed = set()
    for n in site.lab.nodes:
        status = site.read_json(n, "status", "--seconds=0.3")
        histories = {"status": status["history"]["incidents"]}
        if n == site.failed:
            doctor = site.read_json(n, "doctor")
            histories["doctor"] = doctor["history"]["incidents"]
            yield from find_wrong_findings(row, fault.start + site.skews[n], doctor)
        if n in (site.healthy, site.failed):
            histories["the page"] = site.read_history(n)
        for tool, incidents in histories.items():
            for error in find_errors(row, Fault(*(x + site.skews[n] for x in fault)), incidents):
                yield f"{tool} on host{n}: {error}\n{json.dumps(incidents[-4:])}"
        parts = (x for key in ("outages", "absences", "primaries") for x in status["store"][key])
        agreed.add(json.dumps([each | {"seconds_ago": 0} for each in parts]))
    if len(agreed) > 1:
        yield f"the members disagree: {agreed}"


def await_health(site: Site) -> None:
    def is_healthy() -> bool:
        titles = (site.read_summary(n).partition("\n")[0] for n in (site.healthy, site.failed))
        return all(title.endswith("ring quorate, store healthy") for title in titles)

    assert poll(is_healthy, 60, 0.2), site.read_summary(site.failed)


def check(site: Site, row: Row) -> Fault:
    has_healed = False
    try:
        if not site.is_running:
            site.boot()
        await_health(site)
        time.sleep(7)  # so that the fault does not count as a consequence of the last one
        start = time.time()
        row.inject(site)
        time.sleep(FAULT_SECONDS)
        assert all(row.summary in site.read_summary(n) for n in (site.healthy, site.failed))
        healed = time.time()
        row.heal(site)
        site.await_voters()
        if row.summary:
            await_health(site)
        fault = Fault(start, healed, time.time())
        site.lab.run(site.healthy, UNISONO, "admin", "end-lock-delay", "--yes")
        await_health(site)
        has_healed = True
        deadline = time.monotonic() + SETTLE_SECONDS_MAX
        while errors := [*compare_hosts(site, row, fault)]:
            assert time.monotonic() < deadline, "\n".join([str(fault), *errors])
        return fault
    finally:
        if not has_healed:
            site.power_off()


def find_errors_after_restart(site: Site, partition: Fault) -> Iterator[str]:
    """Yield what is wrong after a partition, and a restart of host 3 with a wrong address."""
    for n in site.lab.nodes:
        histories = {"status": site.read_json(n, "status")["history"]["incidents"]}
        if n in (site.healthy, site.failed):
            histories["the page"] = site.read_history(n)
        fault = Fault(*(each + site.skews[n] for each in partition))
        for tool, incidents in histories.items():
            recent = list_causes(fault, incidents)
            errors = [*find_errors(CUT_OFF, fault, recent[:1])]
            later = [(each["text"], each["is_ongoing"]) for each in recent[1:]]
            if len(later) != 2 or later[0] != ("host3 left cleanly", False):
                errors.append("expected the restart and the address")
            elif not (re.match("host3: .*link 1", later[1][0]) and later[1][1]):
                errors.append("expected that host3 lacks its address")
            yield from (f"{tool} on host{n}: {each}\n{json.dumps(recent)}" for each in errors)


def open_site(folders: pytest.TempPathFactory, links: int, skews: dict[int, int]) -> Iterator[Site]:
    skip_without("chromium", "ip", "nft", "nsenter", "setpriv", "unshare")
    lab = secure("uuu", totem={"token": None, "token_coefficient": None})
    if links == 2:
        add_second_link(lab, "passive")
    with lab, closing(Site(lab, folders.mktemp("site"))) as site:
        site.shift_clocks(skews)
        yield site


def rows(table: tuple[Row, ...]) -> pytest.MarkDecorator:
    return pytest.mark.parametrize("row", table, ids=[row.name.replace(" ", "_") for row in table])


class TestOneLink:
    @pytest.fixture(scope="class")
    @staticmethod
    def site(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Site]:
        yield from open_site(tmp_path_factory, 1, {})

    @rows(ONE_LINK)
    def test_every_host_tells_what_happened(self, site: Site, row: Row) -> None:
        check(site, row)


class TestTwoLinksAndWrongClocks:
    @pytest.fixture(scope="class")
    @staticmethod
    def site(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Site]:
        yield from open_site(tmp_path_factory, 2, {2: -40, 3: 3_600})

    @rows(TWO_LINKS)
    def test_every_host_tells_what_happened(self, site: Site, row: Row) -> None:
        check(site, row)

    def test_partition_and_wrong_address_are_one_incident_each(self, site: Site) -> None:
        """The partition is checked at once, and again when its node has forgotten it."""
        partition = check(site, CUT_OFF)
        file = site.network.host(3).path(CONF_PATH)
        text = file.read_text()
        address = site.network.addresses(3)[1]
        time.sleep(7)
        try:
            site.lab.stop(3)
            file.write_text(text.replace(f"ring1_addr: {address}", f"ring1_addr: {address}9"))
            start_daemon(site)
            deadline = time.monotonic() + 2 * SETTLE_SECONDS_MAX
            time.sleep(FAULT_SECONDS)
            while errors := [*find_errors_after_restart(site, partition)]:
                assert time.monotonic() < deadline, "\n".join([str(partition), *errors])
            assert "redundancy is lost" in site.read_summary(site.healthy)
        finally:
            file.write_text(text)
            site.power_off()
