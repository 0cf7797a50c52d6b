"""Tests of the libvirt driver's connections, with a stand-in for the bindings."""

import asyncio
import gc
import threading
from collections.abc import AsyncIterator, Callable
from pathlib import Path
from typing import Any
from weakref import WeakSet

import pytest

from unisono.fencing.core.backend import Machine
from unisono.fencing.daemon.hypervisors import libvirt_connections, libvirt_hypervisor
from unisono.fencing.daemon.hypervisors.domain_set import DomainSet, set_directory
from unisono.fencing.daemon.hypervisors.hypervisor import HypervisorError
from unisono.fencing.daemon.hypervisors.libvirt_connections import READERS_MAX
from unisono.fencing.daemon.hypervisors.libvirt_hypervisor import LibvirtHypervisor

URI = "stand-in:///"
WEB = Machine("web", "6f1d0e0c-3a55-4d0b-9b0e-0d6a4c1f2b77", is_on=True)
RUNNING, MIGRATING, FORGOTTEN, DESTROYED = (1, 1), (3, 2), (5, 0), (5, 2)
CLIENTS_MAX = 20
"""libvirtd's default for max_workers and max_anonymous_clients."""


class LibvirtError(Exception):
    def get_error_code(self) -> str:
        return str(self)


class Libvirt:
    """The bindings, and a libvirtd with one domain. Each constant's value is its name."""

    libvirtError = LibvirtError  # noqa: N815  # the bindings' name
    VIR_CONNECT_LIST_DOMAINS_INACTIVE, VIR_CONNECT_LIST_DOMAINS_NO_MANAGEDSAVE = 1, 2

    def __init__(self) -> None:
        self.state = RUNNING
        self.is_up = True
        self.connections: list[Connection] = []
        self.domains: WeakSet[Domain] = WeakSet()
        self.violations: list[str] = []
        self.failing: set[str] = set()
        self.hanging: set[str] = set()
        self.hung: list[str] = []
        self.released = threading.Event()

    def __getattr__(self, name: str) -> str:
        return name

    def open(self, _uri: str) -> "Connection":
        if not self.is_up:
            raise LibvirtError("refused")
        self.connections.append(connection := Connection(self))
        self.serve("open")
        return connection

    def serve(self, call: str) -> None:
        if call in self.hanging:
            self.hung.append(call)
            self.released.wait()
        if call in self.failing:
            raise LibvirtError(call)

    def drop_clients(self, *, is_noticed: bool) -> None:
        for connection in list(self.connections):
            connection.is_alive = False
            if is_noticed and connection.on_close:
                connection.on_close(connection, 1, None)


class Connection:
    """Fails if any thread but its opener uses it, which rules out concurrent use on any host."""

    def __init__(self, libvirt: Libvirt) -> None:
        self.libvirt = libvirt
        self.owner = threading.current_thread()
        self.is_alive = True
        self.on_close: Callable[..., None] | None = None

    def check(self, call: str) -> None:
        if threading.current_thread() is not self.owner:
            self.libvirt.violations.append(call)

    def __getattr__(self, call: str) -> Callable[..., Any]:
        return lambda *arguments: self.call(call, *arguments)

    def call(self, call: str, *arguments: Any) -> Any:
        self.check(call)
        libvirt = self.libvirt
        if call == "isAlive":
            return self.is_alive
        if call == "close":
            return libvirt.connections.remove(self)
        libvirt.serve(call)
        if not self.is_alive:
            raise LibvirtError("end of file")
        if call == "registerCloseCallback":
            self.on_close = arguments[0]
        elif call == "destroy":
            libvirt.state = DESTROYED
        stats = dict(zip(("state.state", "state.reason"), libvirt.state, strict=True))
        return {
            "getAllDomainStats": [(Domain(self), stats)],
            "listAllDomains": [Domain(self)],
            "lookupByUUIDString": Domain(self),
            "name": WEB.name,
            "UUIDString": WEB.uuid,
            "state": libvirt.state,
            "jobStats": {},
        }.get(call, 0)


class Domain:
    def __init__(self, connection: Connection) -> None:
        self.connection = connection
        connection.libvirt.domains.add(self)

    def __getattr__(self, call: str) -> Callable[..., Any]:
        return lambda *arguments: self.connection.call(call, *arguments)

    def __del__(self) -> None:
        self.connection.check("free")


async def until(condition: Callable[[], object]) -> None:
    async with asyncio.timeout(30):
        while not condition():
            await asyncio.sleep(0.005)


@pytest.fixture
def libvirt(monkeypatch: pytest.MonkeyPatch) -> Libvirt:
    stand_in = Libvirt()
    monkeypatch.setattr(libvirt_hypervisor, "load_libvirt", lambda: stand_in)
    monkeypatch.setattr(libvirt_connections, "CONNECT_SECONDS_MAX", 30)
    monkeypatch.setattr(libvirt_connections, "RETRY_SECONDS_MIN", 0.001)
    monkeypatch.setattr(libvirt_connections, "RETRY_SECONDS_MAX", 3600)  # only requests reconnect
    return stand_in


@pytest.fixture
async def hypervisor(libvirt: Libvirt) -> AsyncIterator[LibvirtHypervisor]:
    created = LibvirtHypervisor(URI, lambda _: None)
    await until(lambda: not created.error_message)
    yield created
    await created.close()  # while calls may still hang
    libvirt.released.set()
    await until(lambda: not libvirt.connections)
    gc.collect()
    assert not libvirt.violations


async def occupy_all_threads(libvirt: Libvirt, hypervisor: LibvirtHypervisor) -> None:
    libvirt.hanging, libvirt.hung = {"listAllDomains", "create"}, []
    libvirt.released.clear()
    calls = [hypervisor.descriptions() for _ in range(READERS_MAX)]
    done = asyncio.gather(*calls, *(hypervisor.start(WEB) for _ in range(READERS_MAX)))
    await until(lambda: len(libvirt.hung) == 2 * READERS_MAX or done.done())
    libvirt.released.set()
    await done


async def test_domains_of_a_failed_call_stay_in_their_thread(
    libvirt: Libvirt, hypervisor: LibvirtHypervisor
) -> None:
    libvirt.failing = {"name"}
    with pytest.raises(HypervisorError, match="name"):
        await hypervisor.inventory()
    assert not hypervisor.error_message
    assert not libvirt.domains


async def test_blocked_queries_do_not_delay_destroy(
    libvirt: Libvirt, hypervisor: LibvirtHypervisor, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The queries are abandoned, and there are more of them than threads."""
    monkeypatch.setattr(libvirt_hypervisor, "EXAMINE_SECONDS_MAX", 0.2)
    libvirt.hanging = {"listAllDomains", "jobStats"}
    queries = asyncio.gather(*(hypervisor.descriptions() for _ in range(100)))
    async with asyncio.timeout(30):
        stopped = await asyncio.gather(*(hypervisor.stop(WEB) for _ in range(100)))
    assert all(each.was_stopped for each in stopped)
    assert len(libvirt.connections) < CLIENTS_MAX
    libvirt.released.set()
    await queries


async def test_blocked_starts_do_not_delay_destroy(
    libvirt: Libvirt, hypervisor: LibvirtHypervisor
) -> None:
    libvirt.hanging = {"create"}
    starts = asyncio.gather(*(hypervisor.start(WEB) for _ in range(100)))
    await until(lambda: libvirt.hung)
    async with asyncio.timeout(30):
        assert (await hypervisor.stop(WEB)).was_stopped
    libvirt.released.set()
    await starts


@pytest.mark.parametrize("is_noticed", [True, False])
async def test_every_stale_connection_is_replaced(
    libvirt: Libvirt, hypervisor: LibvirtHypervisor, is_noticed: bool
) -> None:
    for _ in range(5):
        await occupy_all_threads(libvirt, hypervisor)
        assert len(libvirt.connections) < CLIENTS_MAX
        assert any(each.is_alive and each.on_close for each in libvirt.connections)
        libvirt.drop_clients(is_noticed=is_noticed)
    assert (await hypervisor.stop(WEB)).was_stopped


@pytest.mark.parametrize("is_noticed", [True, False])
async def test_request_fails_only_while_libvirtd_is_down(
    libvirt: Libvirt, hypervisor: LibvirtHypervisor, is_noticed: bool
) -> None:
    libvirt.is_up = False
    libvirt.drop_clients(is_noticed=is_noticed)
    with pytest.raises(HypervisorError, match="cannot connect: refused"):
        await hypervisor.inventory()
    assert hypervisor.error_message
    libvirt.is_up = True
    assert (await hypervisor.inventory()).machines == (WEB,)
    assert not hypervisor.error_message


async def test_hung_libvirtd_fails_requests_and_gets_no_more_connections(
    libvirt: Libvirt, hypervisor: LibvirtHypervisor, monkeypatch: pytest.MonkeyPatch
) -> None:
    libvirt.hanging = {"open"}
    libvirt.drop_clients(is_noticed=True)
    await until(lambda: libvirt.hung)
    monkeypatch.setattr(libvirt_connections, "CONNECT_SECONDS_MAX", 0.01)
    monkeypatch.setattr(libvirt_connections, "RETRY_SECONDS_MAX", 0.01)
    for _ in range(5):
        with pytest.raises(HypervisorError, match="connection lost"):
            await hypervisor.stop(WEB)
    assert hypervisor.error_message
    assert len(libvirt.connections) == 1


async def test_migration_target_is_recognised_after_a_slow_reconnection(
    libvirt: Libvirt, hypervisor: LibvirtHypervisor, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(libvirt_hypervisor, "EXAMINE_SECONDS_MAX", 0)
    libvirt.state = MIGRATING
    libvirt.is_up = False
    libvirt.drop_clients(is_noticed=True)
    await until(lambda: hypervisor.error_message)
    libvirt.is_up = True
    stopped = await hypervisor.stop(WEB)
    assert stopped.has_migrated and not stopped.was_stopped


async def test_saved_domain_is_on_for_a_request_before_the_first_connection(
    libvirt: Libvirt, tmp_path: Path
) -> None:
    DomainSet(set_directory(tmp_path, "saved-domains", URI), pytest.fail).add(WEB.uuid, WEB.name)
    libvirt.state = FORGOTTEN
    directory = set_directory(tmp_path, "saved-domains", URI)
    assert directory is not None
    (unreadable := directory / "unreadable").mkdir()
    hypervisor = LibvirtHypervisor(URI, lambda _: None, tmp_path)
    await until(lambda: "cannot read" in hypervisor.error_message)
    unreadable.rmdir()
    inventory = await hypervisor.inventory()
    await hypervisor.close()
    assert inventory.machines == (WEB,)


@pytest.mark.parametrize("state", [(1, 99), (3, 99), (5, 99), (99, 0)])
async def test_unclassified_state_is_left_alone_and_named(
    libvirt: Libvirt, hypervisor: LibvirtHypervisor, state: tuple[int, int]
) -> None:
    libvirt.state, text = state, f"reports state {state[0]}/{state[1]} for web"
    inventory = await hypervisor.inventory()
    assert inventory.machines == (WEB,)
    assert not inventory.ended
    assert text in inventory.refusals[WEB.uuid]
    with pytest.raises(HypervisorError, match=text):
        await hypervisor.stop(WEB)
    assert libvirt.state == state


async def test_start_is_not_repeated_after_a_lost_connection(
    libvirt: Libvirt, hypervisor: LibvirtHypervisor
) -> None:
    libvirt.hanging = {"create"}
    start = asyncio.create_task(hypervisor.start(WEB))
    await until(lambda: libvirt.hung)
    libvirt.drop_clients(is_noticed=True)
    libvirt.released.set()
    with pytest.raises(HypervisorError, match="lost while web started"):
        await start
    assert libvirt.hung == ["create"]
