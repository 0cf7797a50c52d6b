"""Tests for hosts without cluster mode, which vouch only for runs that ended there."""

import asyncio
import errno
import time
from collections.abc import AsyncIterator
from pathlib import Path
from random import Random
from unittest.mock import Mock

import pytest
from msgspec import json

from tests.fencing.daemon.harness import KEY, TEST, UUID, FakeHypervisor
from tests.support.cases import fuzzed
from unisono._base.errors import UsageError
from unisono.fencing.core import last_runs
from unisono.fencing.core.admission import DropReason
from unisono.fencing.core.backend import Machine, Outcome
from unisono.fencing.core.last_runs import (
    LastRun,
    Presence,
    Report,
    ReportEntry,
    ReportKind,
    Run,
    Signer,
    StoredRuns,
    decode_report,
    derive_secrets,
    digest_datagram,
    make_tag,
)
from unisono.fencing.daemon import state_files
from unisono.fencing.daemon.hypervisors.hypervisor import Ending
from unisono.fencing.daemon.report_exchange import ReportChannel
from unisono.fencing.daemon.standalone import StandaloneBackend
from unisono.fencing.daemon.state_files import LastRunsFile
from unisono.fencing.wire.protocol import DEVSTATUS, OFF, ON, REBOOT, STATUS

OFFLINE = TEST._replace(is_on=False)
GUEST = Signer(b"guest")


class StandaloneHost(ReportChannel):
    """A hypervisor, a daemon and a disk on an in-memory link."""

    def __init__(self, address: str, link: "list[StandaloneHost]") -> None:
        super().__init__()
        self.address, self.link, self.seed = address, link, address.encode()
        self.hypervisor = FakeHypervisor()
        self.key, self.disk, self.is_up = KEY, b"{}", True
        self.sent: list[bytes] = []
        self.dropped: list[DropReason] = []
        self._tasks: list[asyncio.Task[None]] = []

    def refresh(self) -> bool:
        return False

    def send(self, data: bytes) -> None:
        self.sent.append(data)
        for host in self.link:
            if host.is_up and self.is_up:
                asyncio.get_running_loop().call_soon(host.received, data, self.address)

    def start(self) -> None:
        self.stop()
        stored = json.decode(self.disk, type=StoredRuns)
        self.backend = backend = StandaloneBackend([self.hypervisor], stored)
        backend.join(self, self.seed, [self.key], self.dropped.append)
        tracking = backend.track_runs(lambda: setattr(self, "disk", json.encode(stored)))
        self._tasks = [asyncio.create_task(each) for each in (tracking, backend.watch_hosts())]

    def stop(self) -> None:
        self.receiver = None
        for task in self._tasks:
            task.cancel()

    async def has(self, *machines: Machine) -> None:
        self.hypervisor.vms = {vm.name: vm for vm in machines}
        self.hypervisor.changed()
        await asyncio.sleep(0.2)

    async def assert_vouches(self) -> None:
        results = [await self.backend.execute(action, "test") for action in (OFF, REBOOT, STATUS)]
        assert [each.outcome for each in results] == [Outcome.DONE, Outcome.DONE, Outcome.IS_OFF]

    async def assert_refuses(self, reason: str = "") -> None:
        self.backend.shares_requests = True
        for action in (OFF, REBOOT, STATUS, ON):
            result = await self.backend.execute(action, "test")
            assert result.outcome in (Outcome.FAILED, Outcome.UNKNOWN) and reason in result.reason
            assert (await self.backend.preview(action, "test")).outcome is Outcome.SILENT
        self.backend.shares_requests = False
        assert not self.hypervisor.operations


@pytest.fixture
async def hosts(virtual_time: None) -> AsyncIterator[list[StandaloneHost]]:
    """Yield two hosts, of which the first runs the VM."""
    link: list[StandaloneHost] = []
    for address in "ab":
        link.append(StandaloneHost(address, link))
        link[-1].start()
    await link[0].has(TEST)
    yield link
    for host in link:
        host.stop()
        await host.backend.close()


@pytest.mark.parametrize("is_transient", [False, True])
async def test_dead_vm_can_be_fenced(hosts: list[StandaloneHost], is_transient: bool) -> None:
    a, b = hosts
    await b.has(OFFLINE)
    await a.has(*[] if is_transient else [OFFLINE])
    await a.assert_vouches()
    a.hypervisor.ending = Ending.UNKNOWN
    a.start()
    await a.assert_vouches()
    await b.assert_refuses("was on another host")
    assert a.backend.find_unfenceable() == b.backend.find_unfenceable() == {}


async def test_unseen_vm_is_off_only_on_a_single_host(hosts: list[StandaloneHost]) -> None:
    a, b = hosts
    a.stop()
    b.disk = b"{}"
    b.start()
    await b.has(OFFLINE)
    await b.assert_refuses('set single_host = "yes"')
    assert b.backend.may_be_on(OFFLINE) and "single_host" in b.backend.find_unfenceable()["test"]
    b.backend.leave()
    await b.assert_vouches()
    assert not b.backend.may_be_on(OFFLINE) and not b.backend.find_unfenceable()


@pytest.mark.parametrize(("key", "uuid"), [(b"another key", UUID), (KEY, "another UUID")])
async def test_later_run_on_a_lost_host_counts(
    hosts: list[StandaloneHost], key: bytes, uuid: str
) -> None:
    a, b = hosts
    b.key = key
    b.start()
    await a.has(OFFLINE)
    await b.has(TEST._replace(uuid=uuid))
    b.is_up = False
    a.start()
    await a.assert_refuses("was on another host")
    await a.has(TEST)  # the administrator recovers it
    await a.has(OFFLINE)
    await a.assert_refuses("does not reply")
    await a.backend.retire("b", is_sure=True)
    await a.assert_vouches()


async def test_restarted_host_asks_before_it_vouches(hosts: list[StandaloneHost]) -> None:
    a, b = hosts
    await a.has(OFFLINE)
    a.stop()
    await b.has(TEST)
    a.start()
    await a.assert_refuses()


async def meet_with_another_key(a: StandaloneHost, b: StandaloneHost) -> None:
    b.key, a.disk, b.disk = b"another key", b"{}", b"{}"
    a.start()
    b.start()
    await a.has(TEST)


@pytest.mark.parametrize("proof", ["key", "VM", "both"])
@pytest.mark.parametrize("is_restarted", [False, True])
async def test_unreachable_host_blocks_stopped_vms_until_it_is_retired(
    hosts: list[StandaloneHost], proof: str, is_restarted: bool
) -> None:
    a, b = hosts
    if proof == "VM":
        await meet_with_another_key(a, b)
    await b.has(*[] if proof == "key" else [OFFLINE])
    b.is_up = False
    if is_restarted:
        a.start()
    assert (await a.backend.execute(OFF, "test")).was_stopped
    a.hypervisor.operations.clear()
    assert "retire" not in await a.backend.retire("b", is_sure=False)
    await a.assert_refuses("run `unisono fence retire b`")
    assert "retire b" in a.backend.find_unfenceable()["test"]
    b.stop()
    await a.backend.retire("b", is_sure=True)
    await asyncio.sleep(1)
    a.start()
    await asyncio.sleep(1)
    for data in b.sent:
        a.received(data, "stranger")
    await a.assert_vouches()
    assert not a.backend.find_unfenceable()


@pytest.mark.parametrize("is_clock_slow", [False, True])
async def test_retired_host_is_known_again_once_it_reports(
    hosts: list[StandaloneHost], monkeypatch: pytest.MonkeyPatch, is_clock_slow: bool
) -> None:
    a, b = hosts
    await a.has(OFFLINE)
    b.is_up = False
    await a.backend.retire("b", is_sure=True)
    if is_clock_slow:
        monkeypatch.setattr(time, "time_ns", lambda: 1)
    b.is_up = True
    await asyncio.sleep(25)
    b.is_up = False
    await a.assert_refuses("does not reply")


async def test_only_a_silent_host_is_retired(hosts: list[StandaloneHost]) -> None:
    a, b = hosts
    await a.has(OFFLINE)
    for address, error in (("b", "the host at b replies"), ("c", "known hosts: b")):
        with pytest.raises(UsageError, match=error):
            await a.backend.retire(address, is_sure=True)
    b.seed = b"reinstalled"
    b.start()
    await a.assert_refuses("does not reply")
    await a.backend.retire("b", is_sure=True)
    await a.assert_vouches()
    b.is_up = False
    await a.assert_refuses("does not reply")


async def test_strangers_cannot_block_a_request(hosts: list[StandaloneHost]) -> None:
    """They make up hosts, copy a host's entries, and replay its old run after a restart."""
    a, b = hosts
    await a.has(OFFLINE)
    a.start()
    await asyncio.sleep(2)
    a.received(notification(Signer(b"b"), Presence.RUNNING, 1), "stranger")
    report = decode_report(b.sent[-1])
    assert report is not None and report.entries
    for number in range(20):
        signer = Signer(bytes([number]))
        for kind in ReportKind:
            a.received(signer.encode(report._replace(host=signer.host, kind=kind)), f"s{number}")
    await a.assert_vouches()
    assert not a.backend.find_unfenceable()


@pytest.mark.parametrize("has_holder", [False, True])
async def test_file_without_known_hosts_is_not_taken_for_none(
    hosts: list[StandaloneHost], has_holder: bool
) -> None:
    a, b = hosts
    await b.has(*[OFFLINE] * has_holder)
    await a.has(OFFLINE)
    stored = json.decode(a.disk)
    del stored["others"]
    a.disk, b.is_up = json.encode(stored), False
    a.start()
    await a.assert_refuses("does not reply" if has_holder else "none has reported")
    b.is_up = True
    await asyncio.sleep(15)
    await a.assert_vouches()


@pytest.mark.parametrize("seed", fuzzed(range(24)))
async def test_random_history(hosts: list[StandaloneHost], seed: int) -> None:
    """The VM starts on either host at any time. In the end, a healthy pair answers."""
    random, runner, last = Random(seed), hosts[0], hosts[seed % 2]
    await hosts[1].has(*random.choice(([], [OFFLINE])))
    is_running = True
    for _ in range(25):
        host = random.choice(hosts)
        match random.randrange(5):
            case 0:
                host.is_up = not host.is_up
            case 1:
                host.start() if host.receiver is None else host.stop()
            case 2:
                runner, is_running = runner if is_running else host, not is_running
                await runner.has(TEST if is_running else OFFLINE)
        await asyncio.sleep(random.choice((0.1, 3)))
        if host.receiver is not None and not (is_running and host is runner):
            outcome = (await host.backend.execute(STATUS, "test")).outcome
            assert not (is_running and outcome is Outcome.IS_OFF)
    for host in hosts:
        host.is_up = True
        host.start()
    await runner.has(OFFLINE)
    await last.has(TEST)
    await last.has(OFFLINE)
    await last.assert_vouches()


async def test_checks_name_every_vm_whose_off_is_refused(hosts: list[StandaloneHost]) -> None:
    a, b = hosts

    async def check(reason: str, host: StandaloneHost = a) -> None:
        await host.backend.execute(DEVSTATUS, "")
        predicted = host.backend.find_unfenceable()["test"]
        assert reason in predicted and predicted in (await host.backend.execute(OFF, "test")).reason

    await b.has(OFFLINE)
    await a.has(OFFLINE)
    b.hypervisor.saved = frozenset([UUID])
    await b.has(TEST)
    await check("has saved it")
    b.hypervisor.fault = "down"
    await b.has()
    await check("cannot list its VMs")
    b.hypervisor.fault, b.hypervisor.saved = "", frozenset()
    await b.has(OFFLINE)
    assert not a.backend.find_unfenceable() and not b.backend.find_unfenceable()
    b.is_up = False
    await check("does not reply")
    await check("was on another host", b)


@pytest.mark.parametrize(("name", "uuid"), [("clone", UUID), ("test", "")])
async def test_checks_name_vms_that_two_hypervisors_confuse(name: str, uuid: str) -> None:
    machines = Machine("test", uuid, is_on=True), Machine(name, uuid, is_on=True)
    backend = StandaloneBackend([FakeHypervisor(vm) for vm in machines])
    result = await backend.execute(OFF, "test")
    assert result.outcome is Outcome.FAILED
    assert backend.find_unfenceable() == dict.fromkeys(("test", name), result.reason)


async def test_gone_vms_are_not_reported_and_only_the_newest_answer(
    hosts: list[StandaloneHost], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(last_runs, "FENCING_GONE_MAX", 2)
    a, _ = hosts
    for name in "xyz":
        await a.has(TEST, Machine(name, f"uuid-{name}", is_on=True))
    await a.has(TEST)
    outcomes = [(await a.backend.execute(OFF, name)).outcome for name in "xyz"]
    assert outcomes == [Outcome.FAILED, Outcome.DONE, Outcome.DONE]
    a.sent.clear()
    await asyncio.sleep(30)
    tags = {entry.tag for data in a.sent for entry in (decode_report(data) or Mock()).entries}
    assert make_tag(UUID.encode()) in tags and make_tag(b"uuid-z") not in tags


async def test_expired_run_of_unknown_end_is_not_an_unknown_vm(
    hosts: list[StandaloneHost], monkeypatch: pytest.MonkeyPatch
) -> None:
    """`unknown = "off"` would report it as off."""
    monkeypatch.setattr(last_runs, "FENCING_GONE_MAX", 0)
    a, b = hosts
    await meet_with_another_key(a, b)
    assert (await a.backend.execute(STATUS, "other")).outcome is Outcome.UNKNOWN
    a.hypervisor.ending = Ending.UNKNOWN
    await a.has()
    assert (await a.backend.execute(STATUS, "test")).outcome is Outcome.FAILED


async def test_host_with_another_key_blocks_only_its_own_vms(hosts: list[StandaloneHost]) -> None:
    a, b = hosts
    await meet_with_another_key(a, b)
    await a.has(OFFLINE)
    b.stop()
    await a.assert_vouches()
    b.start()
    await b.has(OFFLINE)
    b.stop()
    await asyncio.sleep(60)
    assert "does not reply" in a.backend.find_unfenceable()["test"]
    await a.assert_refuses("does not reply")
    b.hypervisor.fault = "down"
    b.start()
    await a.assert_refuses("cannot list its VMs")
    b.hypervisor.fault = ""
    await a.assert_vouches()


@pytest.mark.parametrize("is_alone", [False, True])
async def test_migration_is_remembered(hosts: list[StandaloneHost], is_alone: bool) -> None:
    a, _ = hosts
    a.hypervisor.ending = Ending.MIGRATED
    await a.has(OFFLINE)
    a.hypervisor.ending = Ending.UNKNOWN
    a.start()
    if is_alone:
        a.backend.leave()
    await a.assert_refuses("has migrated")


async def test_unknown_end_is_not_vouched_for(hosts: list[StandaloneHost]) -> None:
    a, _ = hosts
    a.hypervisor.ending = Ending.UNKNOWN
    await a.has(OFFLINE)
    await a.assert_refuses("does not know how its last run ended")


async def test_failed_incoming_migration_is_not_a_run(hosts: list[StandaloneHost]) -> None:
    a, b = hosts
    b.hypervisor.migrating = frozenset([UUID])
    await b.has(TEST)
    await a.has(OFFLINE)
    await a.assert_refuses("starting or migrating")
    await b.has(OFFLINE)
    await a.assert_vouches()
    await b.assert_refuses()


async def test_image_of_an_unseen_run_objects_but_does_not_answer(
    hosts: list[StandaloneHost],
) -> None:
    a, b = hosts
    b.hypervisor.saved, b.backend.shares_requests = frozenset([UUID]), True
    await b.has(TEST)
    assert (await b.backend.preview(OFF, "test")).outcome is Outcome.SILENT
    assert (await b.backend.execute(OFF, "test")).outcome is Outcome.FAILED
    assert not b.hypervisor.operations and b.hypervisor.elsewhere == {UUID}
    await a.has(OFFLINE)
    await a.assert_refuses("has saved it")


async def test_start_needs_every_host_that_has_the_vm(hosts: list[StandaloneHost]) -> None:
    a, b = hosts
    await b.has(OFFLINE)
    await a.has(OFFLINE)
    b.is_up, a.backend.start_on_reboot = False, True
    await a.assert_refuses("does not reply")
    b.is_up = True
    await asyncio.sleep(5)
    assert (await a.backend.execute(ON, "test")).outcome is Outcome.DONE


async def test_host_that_cannot_hear_the_others_does_not_vouch(hosts: list[StandaloneHost]) -> None:
    a, b = hosts
    b.stop()
    a.disk = b"{}"
    a.start()
    await a.has(TEST)
    await a.has(OFFLINE)
    await a.assert_refuses("none has reported")
    a.error_message = "cannot listen"
    assert "cannot listen" in (await a.backend.execute(OFF, "test")).reason


async def test_guest_cannot_reply_for_a_host(
    hosts: list[StandaloneHost], monkeypatch: pytest.MonkeyPatch
) -> None:
    """The guest intercepts queries. It forges replies, and asks the host about no VM instead."""
    a, b = hosts
    await b.has(OFFLINE)
    await a.has(OFFLINE)

    def intercept(data: bytes) -> None:
        query, soon = decode_report(data), asyncio.get_running_loop().call_soon
        assert query is not None
        for host in (Signer(b"b").host, GUEST.host):
            soon(
                a.received,
                GUEST.encode(Report(host, ReportKind.REPLY, True, 0, digest_datagram(data), [])),
                "b",
            )
        for nonce in (query.nonce, digest_datagram(data)):
            b.received(GUEST.encode(Report(GUEST.host, ReportKind.QUERY, True, 0, nonce, [])), "a")

    monkeypatch.setattr(a, "send", intercept)
    await a.assert_refuses("does not reply")


def notification(signer: Signer, presence: Presence, time_ns: int) -> bytes:
    entry = ReportEntry(make_tag(UUID.encode()), make_tag(UUID.encode(), signer.host), presence)
    return signer.encode(
        Report(signer.host, ReportKind.NOTIFICATION, True, time_ns, bytes(16), [entry])
    )


async def test_guest_cannot_keep_itself_from_being_fenced(hosts: list[StandaloneHost]) -> None:
    a, _ = hosts
    a.backend.shares_requests = True
    for time_ns, action in enumerate((REBOOT, OFF)):
        a.received(notification(GUEST, Presence.RUNNING, time_ns), "b")
        for step in (a.backend.preview, a.backend.execute):
            assert (await step(action, "test")).outcome is Outcome.DONE


async def test_relayed_reports_do_not_count_as_a_reply(
    hosts: list[StandaloneHost],
) -> None:
    a, b = hosts
    await b.has(OFFLINE)
    await a.has(OFFLINE)
    b.stop()
    for n in range(20):
        a.received(notification(Signer(b"b"), Presence.IDLE, 2**63 + n), f"spoofed {n}")
    await a.assert_refuses("does not reply")


async def test_replayed_copied_and_malformed_reports_are_ignored(
    hosts: list[StandaloneHost],
) -> None:
    a, b = hosts
    await b.has(OFFLINE)
    claim, report = a.sent[-1], decode_report(a.sent[-1])
    assert report is not None and report.entries[0].presence is Presence.RUNNING
    await a.has(OFFLINE)
    b.start()
    await b.has(TEST)
    await b.has(OFFLINE)
    for data in (claim, GUEST.encode(report._replace(host=GUEST.host)), claim[:-1], b""):
        b.received(data, "a")
    assert b.dropped == [DropReason.MALFORMED] * 2
    await b.assert_vouches()


async def test_failed_write_leaves_no_outdated_record(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    lines: list[str] = []
    await asyncio.to_thread((tmp_path / state_files.LAST_RUNS_FILE).write_text, "{")
    file = await asyncio.to_thread(LastRunsFile, tmp_path, lines.append)
    record = file.stored.records[UUID] = LastRun("test", UUID, Run.ENDED)
    await file.flush()
    record.run = Run.ELSEWHERE
    with monkeypatch.context() as patch:
        patch.setattr(state_files, "write_atomically", Mock(side_effect=OSError(errno.ENOSPC)))
        await file.flush()
    assert not (await asyncio.to_thread(LastRunsFile, tmp_path, pytest.fail)).stored.records
    await file.flush()
    assert (await asyncio.to_thread(LastRunsFile, tmp_path, pytest.fail)).stored == file.stored
    assert [line.split()[1] for line in lines] == ["read", "write"]


def test_formats_are_unchanged() -> None:
    secrets, host = derive_secrets("test", UUID, [KEY]), GUEST.host
    entries = [
        ReportEntry(make_tag(each), make_tag(each, host), Presence.RUNNING) for each in secrets
    ]
    report = GUEST.encode(Report(host, ReportKind.QUERY, True, 1, bytes(16), entries))
    stored = StoredRuns({x.name: LastRun("test", UUID, x, "uri", {"00": ["::1"]}) for x in Run})
    golden = Path(__file__).parents[1] / "golden" / "last-runs.txt"
    assert golden.read_text().split() == [report.hex(), json.encode(stored).decode()]
