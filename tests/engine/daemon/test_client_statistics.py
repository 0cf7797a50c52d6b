"""What the map of statistics says of local clients and of pauses."""

import os
from types import SimpleNamespace
from typing import cast

from unisono._base.ids import Pid
from unisono._base.ipc_interface import Credentials, Service
from unisono._engine.daemon.client_statistics import (
    PAUSES_KEPT,
    ClientStatistics,
    PauseStatistics,
    process_name,
)
from unisono._engine.ipc.clients import Clients
from unisono._engine.ipc.connection import Connection


def client_of(clients: Clients, pid: int, *, is_behind: bool = False) -> Connection:
    """A connected client without a socket."""
    number = clients.next_number()
    found = SimpleNamespace(
        client=number,
        credentials=Credentials(Pid(pid), 0, 0),
        owner=SimpleNamespace(service=Service.STREAM, paused=False),
        is_held=False,
        is_behind=is_behind,
    )
    clients.connections[number] = cast("Connection", found)
    return clients.connections[number]


def test_clients_when_read_then_each_has_its_keys_and_its_name_is_read_once() -> None:
    clients = Clients()
    asked: list[int] = []

    def name_of(pid: int) -> str:
        asked.append(pid)
        return f"program{pid}"

    statistics = ClientStatistics(clients, name_of)
    client_of(clients, 7)
    second = client_of(clients, 8, is_behind=True)
    list(statistics.keys("stats."))
    found = {name: value for name, _, value in statistics.keys("stats.")}
    assert found == {
        "stats.ipcs.global.active": 2,
        "stats.ipcs.global.closed": 0,
        "stats.ipcs.service100.7.0x1.procname": "program7",
        "stats.ipcs.service100.7.0x1.flow_control": 0,
        "stats.ipcs.service100.7.0x1.queueing": 0,
        "stats.ipcs.service100.8.0x2.procname": "program8",
        "stats.ipcs.service100.8.0x2.flow_control": 0,
        "stats.ipcs.service100.8.0x2.queueing": 1,
    }
    assert asked == [7, 8]
    del clients.connections[second.client]
    assert ("stats.ipcs.global.closed", 1) in {
        (name, value) for name, _, value in statistics.keys("stats.ipcs.")
    }
    statistics.clear()
    assert ("stats.ipcs.global.closed", 0) in {
        (name, value) for name, _, value in statistics.keys("stats.ipcs.")
    }


def test_clients_when_one_is_asked_for_then_the_others_are_not_looked_at() -> None:
    clients = Clients()
    asked: list[int] = []

    def name_of(pid: int) -> str:
        asked.append(pid)
        return ""

    statistics = ClientStatistics(clients, name_of)
    for pid in range(1, 5):
        client_of(clients, pid)
    keys = [name for name, _, _ in statistics.keys("stats.ipcs.service100.3.0x3.procname")]
    assert "stats.ipcs.service100.3.0x3.procname" in keys
    assert asked == [3]
    for wrong in ("stats.ipcs.service100.3.0x9.x", "stats.ipcs.service100.3.zz.x", "stats.srp."):
        assert not [name for name, _, _ in statistics.keys(wrong) if "service" in name]


def test_process_name_when_the_process_lives_then_as_the_kernel_says() -> None:
    assert process_name(os.getpid())
    assert process_name(2**31 - 1) == ""


def test_pauses_when_many_then_the_newest_come_first_and_old_ones_go() -> None:
    statistics = PauseStatistics(clock=lambda: 5.25)
    for delay in range(PAUSES_KEPT + 2):
        statistics.note(delay)
    found = {name: value for name, _, value in statistics.keys("stats.")}
    assert len(found) == 2 * PAUSES_KEPT
    assert found["stats.schedmiss.0.delay"] == PAUSES_KEPT + 1
    assert found["stats.schedmiss.9.timestamp"] == 5250
    statistics.clear()
    assert not list(statistics.keys("stats."))
