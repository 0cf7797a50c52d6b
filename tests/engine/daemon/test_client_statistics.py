"""Tests of the CMAP statistics about local clients and pauses."""

import os
from types import SimpleNamespace
from typing import cast

from unisono._base.ids import Credentials, Pid
from unisono.engine.daemon.client_statistics import PAUSES_KEPT, ClientStatistics, PauseStatistics
from unisono.engine.ipc.connection import Connection
from unisono.engine.ipc.server import Clients, process_name
from unisono.engine.ipc_interface import Service


def add_client(clients: Clients, pid: int, *, is_behind: bool = False) -> Connection:
    """Register a fake connection without a socket."""
    number = clients.next_client_id()
    values = SimpleNamespace(
        client=number,
        credentials=Credentials(Pid(pid), 0, 0),
        owner=SimpleNamespace(service=Service.STREAM, paused=False),
        is_held=False,
        is_behind=is_behind,
    )
    clients.connections[number] = cast("Connection", values)
    return clients.connections[number]


def test_each_client_has_keys_and_a_cached_process_name() -> None:
    clients = Clients()
    looked_up: list[int] = []

    def name_of(pid: int) -> str:
        looked_up.append(pid)
        return f"program{pid}"

    statistics = ClientStatistics(clients, name_of)
    add_client(clients, 7)
    second = add_client(clients, 8, is_behind=True)
    list(statistics.keys("stats."))
    values = {name: value for name, _, value in statistics.keys("stats.")}
    assert values == {
        "stats.ipcs.global.active": 2,
        "stats.ipcs.global.closed": 0,
        "stats.ipcs.service100.7.0x1.procname": "program7",
        "stats.ipcs.service100.7.0x1.flow_control": 0,
        "stats.ipcs.service100.7.0x1.queueing": 0,
        "stats.ipcs.service100.8.0x2.procname": "program8",
        "stats.ipcs.service100.8.0x2.flow_control": 0,
        "stats.ipcs.service100.8.0x2.queueing": 1,
    }
    assert looked_up == [7, 8]
    del clients.connections[second.client]
    assert ("stats.ipcs.global.closed", 1) in {
        (name, value) for name, _, value in statistics.keys("stats.ipcs.")
    }
    statistics.clear()
    assert ("stats.ipcs.global.closed", 0) in {
        (name, value) for name, _, value in statistics.keys("stats.ipcs.")
    }


def test_query_for_one_client_skips_the_others() -> None:
    clients = Clients()
    looked_up: list[int] = []

    def name_of(pid: int) -> str:
        looked_up.append(pid)
        return ""

    statistics = ClientStatistics(clients, name_of)
    for pid in range(1, 5):
        add_client(clients, pid)
    keys = [name for name, _, _ in statistics.keys("stats.ipcs.service100.3.0x3.procname")]
    assert "stats.ipcs.service100.3.0x3.procname" in keys
    assert looked_up == [3]
    for wrong in ("stats.ipcs.service100.3.0x9.x", "stats.ipcs.service100.3.zz.x", "stats.srp."):
        assert not [name for name, _, _ in statistics.keys(wrong) if "service" in name]


def test_process_name_is_empty_for_a_missing_process() -> None:
    assert process_name(os.getpid())
    assert process_name(2**31 - 1) == ""


def test_only_recent_pauses_are_kept_newest_first() -> None:
    statistics = PauseStatistics(clock=lambda: 5.25)
    for delay in range(PAUSES_KEPT + 2):
        statistics.record(delay)
    values = {name: value for name, _, value in statistics.keys("stats.")}
    assert len(values) == 2 * PAUSES_KEPT
    assert values["stats.schedmiss.0.delay"] == PAUSES_KEPT + 1
    assert values["stats.schedmiss.9.timestamp"] == 5250
    statistics.clear()
    assert not list(statistics.keys("stats."))
