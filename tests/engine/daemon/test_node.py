"""Tests of whole nodes with real sockets and clients, all in one process."""

import asyncio
import json
import socket

import pytest

import unisono
from tests.engine.daemon.conftest import LONG_TIMEOUTS
from tests.support.loopback import LOOP
from unisono._base.errors import ConfigError
from unisono._base.ids import Credentials, Pid
from unisono._base.log_events import LogEvent
from unisono._daemon import disk_writer
from unisono._daemon.logs import failure_text
from unisono.engine.config.settings import WatchdogSettings
from unisono.engine.daemon import state_files
from unisono.engine.daemon.state_files import RingIdFile
from unisono.engine.ipc_interface import Service, ShutDown

SECONDS_MAX = 60


async def test_single_node_forms_a_ring(ring):
    ring.start(1)
    await ring.until_agreed(1)
    assert ring.nodes[1].texts(LogEvent.VIEW_INSTALLED) == [
        "A new membership (1.5) was formed. Members joined: 1"
    ]
    status_report = ring.nodes[1].status_report()
    assert (status_report["state"], status_report["ring"], status_report["members"]) == (
        "operational",
        "1.5",
        [1],
    )
    assert RingIdFile(str(ring.path(1)), 1).load() == 0x4001


async def test_restart_never_reuses_a_ring_id(ring):
    ring.start(1)
    await ring.until_agreed(1)
    ring.nodes[1].close()
    ring.start(1)
    await ring.until_agreed(1)
    assert ring.nodes[1].status_report()["ring"] == "1.4006"


async def test_clients_on_all_nodes_see_the_same_message_order(ring):
    ring.start(1, 2, 3)
    await ring.until_agreed(1, 2, 3)
    assert len({node.status_report()["ring"] for node in ring.nodes.values()}) == 1
    assert all(node.status_report()["all_unisono"] for node in ring.nodes.values())
    count = 200

    async def talk(number: int) -> list[bytes]:
        received: list[bytes] = []
        async with unisono.connect(ring.path(number)) as node, node.group("g") as group:
            events = aiter(group)
            async for event in events:
                if isinstance(event, unisono.View) and len(event.members) == 3:
                    break
            for index in range(count):
                size = 40_000 if index % 50 == 0 else 10
                await group.send(b"%d:%d " % (number, index) + bytes(size))
            async for event in events:
                if isinstance(event, unisono.Message):
                    received.append(bytes(event.data))
                    if len(received) == 3 * count:
                        break
            return received

    async with asyncio.timeout(SECONDS_MAX):
        orders = await asyncio.gather(*(talk(number) for number in (1, 2, 3)))
    assert orders[0] == orders[1] == orders[2]
    for number in (1, 2, 3):
        own = [data.split()[0] for data in orders[0] if data.startswith(b"%d:" % number)]
        assert own == [b"%d:%d" % (number, index) for index in range(count)]


async def test_clean_stop_causes_no_token_loss(ring):
    ring.start(1, 2, 3, ring=LONG_TIMEOUTS)
    await ring.until_agreed(1, 2, 3)
    lost = ring.nodes[1].counters.counts[
        LogEvent.TOKEN_LOST
    ]  # tokens may be lost while the ring forms
    ring.nodes[3].stop("Node was shut down by a signal")
    assert await ring.nodes[3].stopped == 0
    ring.nodes[3].close()
    await ring.until_agreed(1, 2)
    assert ring.nodes[1].texts(LogEvent.VIEW_INSTALLED)[-1].endswith("formed. Members left: 3")
    assert ring.nodes[1].counters.counts[LogEvent.TOKEN_LOST] == lost


@pytest.mark.long
async def test_crashed_node_is_removed_and_can_rejoin(ring):
    ring.start(1, 2, 3)
    await ring.until_agreed(1, 2, 3)
    ring.nodes[2].close()
    await ring.until_agreed(1, 3)
    assert sum(ring.nodes[number].counters.counts[LogEvent.TOKEN_LOST] for number in (1, 3)) > 0
    ring.start(2)
    await ring.until_agreed(1, 2, 3)


async def test_status_reports_ring_and_transport_state(ring):
    ring.start(1)
    await ring.until_agreed(1)
    async with unisono.connect(ring.path(1)) as node:
        status = await node.admin.status()
    daemon = status["daemon"]
    assert daemon["state"] == "operational"
    assert daemon["transport"]["kind"] == "udpu"
    assert daemon["log_events"]["view_installed"] == 1
    json.dumps(ring.nodes[1].status_report())


async def test_admission_checks_credentials_and_ring_state(ring):
    node = ring.make(1)
    root, other_user = Credentials(Pid(1), 0, 0), Credentials(Pid(1), 12345, 12345)
    assert node.admit(Service.CPG, root) == 11
    assert node.admit(Service.CPG, other_user) == 13
    node.start()
    await ring.until_agreed(1)
    assert node.admit(Service.CPG, root) == 0
    assert node.admit(Service.CPG, other_user) == 13


async def test_start_with_address_in_use_fails_and_cleans_up(ring):
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as other:
        other.bind((f"{LOOP}.0.1", ring.settings(1).transport.port))
        with pytest.raises(ConfigError, match="Address already in use"):
            ring.start(1)
    assert not (ring.path(1) / "unisono.sock").exists()


async def test_start_fails_if_ipc_socket_is_in_use(ring):
    ring.start(1)
    other = ring.make(2)
    other.close()
    ring.path(2).joinpath("cpg").symlink_to(ring.path(1) / "cpg")
    with pytest.raises(ConfigError, match="cannot listen for clients"):
        ring.start(2)


async def test_failed_ring_sequence_write_is_logged_once_and_retried(ring, monkeypatch):
    monkeypatch.setattr(disk_writer, "RETRY_SECONDS", 0.01)
    ring.make(2).close()  # a restart puts node 2 far ahead of node 1
    node, other = ring.make(1), ring.make(2)
    with monkeypatch.context() as patch:

        def refuse(_store: RingIdFile, _seq: int) -> None:
            raise state_files.RingIdFileError("disk is full")

        patch.setattr(RingIdFile, "store", refuse)
        node.start()
        await ring.until_agreed(1)
        other.start()
        await ring.until_agreed(1, 2)
        await node.until(lambda: node.texts(LogEvent.RING_SEQ_NOT_STORED) != [])
        assert node.status_report()["ring_seq_trouble"] == "disk is full"
    await node.until(lambda: node.texts(LogEvent.RING_SEQ_STORED_AGAIN) != [])
    assert node.status_report()["ring_seq_trouble"] == ""
    assert RingIdFile(str(ring.path(1)), 1).load() > node._totem.ring.seq
    assert node.texts(LogEvent.RING_SEQ_NOT_STORED) == ["disk is full"]


async def test_exception_without_message_is_logged_with_a_reason(ring):
    ring.start(1)
    await ring.until_agreed(1)
    node = ring.nodes[1]
    node._on_failure(MemoryError())
    assert node.texts(LogEvent.STOPPING) == ["Stopping: out of memory"]
    assert failure_text(KeyError()) == "KeyError"


async def test_shutdown_effect_sets_the_exit_status(ring):
    ring.start(1)
    await ring.until_agreed(1)
    ring.nodes[1]._on_end(ShutDown("killed", clean=False, status=255))
    async with asyncio.timeout(SECONDS_MAX):
        assert await ring.nodes[1].stopped == 255


async def test_unexpected_exception_stops_the_node(ring):
    ring.start(1)
    await ring.until_agreed(1)
    node = ring.nodes[1]
    node._driver._core = None  # the next access raises
    async with asyncio.timeout(SECONDS_MAX):
        assert await node.stopped == 15


async def test_watchdog_is_opened_only_after_joining(ring, tmp_path):
    file = tmp_path / "no-watchdog"
    file.touch()
    node = ring.make(1, watchdog=WatchdogSettings(device=str(file)))
    node.start()
    await node.until(lambda: LogEvent.WATCHDOG_FAILED in [entry.event for entry in node.log_events])
    events = [entry.event for entry in node.log_events]
    assert events.index(LogEvent.MEMBERS_AGREED) < events.index(LogEvent.WATCHDOG_FAILED)
    assert file.read_bytes() == b"V", "a device that we cannot use is not left armed"
