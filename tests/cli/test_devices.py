"""What doctor and the metrics say about the quorum device and the watchdog."""

import asyncio
from pathlib import Path
from typing import Any

from tests.cli.observed_cluster import SYSTEMD
from tests.cli.test_doctor import HEALTHY, findings_of
from tests.engine.daemon.test_host_monitor_driver import Daemon
from tests.engine.daemon.test_watchdog import FixedDriver
from tests.support.cases import in_one_test
from unisono.cli.devices import list_device_faults
from unisono.cli.doctor.ring_rules import examine
from unisono.engine.daemon.arbiter_monitor import ANSWER_BYTES_MAX, ArbiterMonitor, ask
from unisono.store.metrics import measure_status

ANSWER = b"OK\nModel:\t\tNet\nQNetd host:\t\tfd00::9:5403\nState:\t\t\tConnect failed\n"


def with_arbiter(*, connected: bool, heuristics_pass: bool | None = None) -> dict[str, Any]:
    arbiter = {"address": "oak:5403", "connected": connected, "heuristics_pass": heuristics_pass}
    return HEALTHY["daemon"] | {"arbiter": arbiter}


def test_lost_arbiter_is_named_before_the_quorum_that_it_costs() -> None:
    *_, device, quorum = findings_of(
        members=[1],
        quorate=False,
        quorum_device="abstains",
        quorum_device_is_decisive=True,
        daemon=with_arbiter(connected=False),
    )
    assert (device.cause, quorum.cause) == ("quorum_device", "no_quorum")
    assert "its vote would restore quorum" in device.text
    assert "not connected to the arbiter at oak:5403" in device.text
    assert "corosync-qnetd" in device.remedy
    assert "quorum device" in quorum.remedy


def test_arbiter_that_votes_for_others_is_not_called_unreachable() -> None:
    (finding,) = findings_of(quorum_device="abstains", daemon=with_arbiter(connected=True))
    assert "has not given its vote to this partition" in finding.text
    assert "do not force quorum" in finding.remedy


@in_one_test(("peer", "advice"), [("votes", "begin with this host"), ("abstains", "qnetd runs")])
def test_peers_show_which_end_has_lost_the_arbiter(peer: str, advice: str) -> None:
    (finding,) = findings_of(
        quorum_device="abstains",
        peer_quorum_devices={"2": peer},
        daemon=with_arbiter(connected=False),
    )
    assert advice in finding.remedy


def test_status_and_page_name_a_peer_without_the_vote() -> None:
    status: Any = HEALTHY | {"peer_quorum_devices": {"2": "votes", "3": "abstains"}}
    assert list_device_faults(status) == ["the quorum device is not voting on cedar"]


def test_device_that_keeps_voting_without_its_arbiter_is_reported() -> None:
    (finding,) = findings_of(quorum_device="votes", daemon=with_arbiter(connected=False))
    assert "only keeping its last vote" in finding.text


@in_one_test(("result", "causes"), [(False, ["heuristics"]), (True, []), (None, [])])
def test_failing_heuristics_are_reported(result: bool | None, causes: list[str]) -> None:
    daemon = with_arbiter(connected=True, heuristics_pass=result)
    assert [item.cause for item in findings_of(quorum_device="votes", daemon=daemon)] == causes


def metrics_of(status: Any) -> dict[str, float]:
    return {family.name: samples[0].value for family, samples in measure_status(status)}


async def test_watchdog_that_cannot_be_armed_is_reported(tmp_path: Path) -> None:
    watch = Daemon(tmp_path / "none").watch
    status: Any = HEALTHY | {"daemon": {"watchdog": watch.status()}}
    assert "until the node has first joined" in examine(status, SYSTEMD).notes[0]
    watch.joined()
    status["daemon"]["watchdog"] = watch.status()
    state, (finding,), _ = examine(status, SYSTEMD)
    assert (state, finding.cause, finding.nodes) == ("degraded", "watchdog", (1,))
    assert f"{tmp_path}/none is not armed" in finding.text
    assert metrics_of(status)["unisono_watchdog_armed"] == 0
    assert "unisono_watchdog_timeout_seconds" not in metrics_of(status)


async def test_drivers_own_timeout_is_shown(tmp_path: Path) -> None:
    (tmp_path / "device").touch()
    watch = Daemon(tmp_path / "device", ioctl=FixedDriver(15).ioctl, seconds=6).watch
    watch.joined()
    status: Any = HEALTHY | {"daemon": {"watchdog": watch.status()}}
    watch.close(clean=True)
    state, _, notes = examine(status, SYSTEMD)
    assert state == "healthy"
    assert "after 15 s, because its driver does not accept the 6 s" in notes[0]
    values = metrics_of(status)
    assert (values["unisono_watchdog_armed"], values["unisono_watchdog_timeout_seconds"]) == (1, 15)


async def serve(path: Path, answer: bytes) -> asyncio.Server:
    async def respond(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        assert await reader.readline() == b"status\n"
        writer.write(answer)
        writer.close()

    return await asyncio.start_unix_server(respond, path)


async def test_unusable_answers_of_the_device_are_ignored(tmp_path: Path) -> None:
    assert await ask(tmp_path / "s") is None
    for answer in (b"", b"Error\nUnknown command\n", b"\xff", ANSWER + b" " * ANSWER_BYTES_MAX):
        async with await serve(tmp_path / "s", answer):
            assert await ask(tmp_path / "s") is None


async def test_answer_is_dropped_when_the_vote_changes(tmp_path: Path) -> None:
    states = ["votes"]
    monitor = ArbiterMonitor(lambda: states[-1], tmp_path / "s")
    async with await serve(tmp_path / "s", ANSWER), asyncio.timeout(30):
        monitor.set_enabled(is_enabled=True)
        while not (answer := monitor.status()):
            await asyncio.sleep(0.01)
        assert answer == {"address": "fd00::9:5403", "connected": False, "heuristics_pass": None}
        states.append("abstains")
        assert monitor.status() is None
        monitor.set_enabled(is_enabled=False)
