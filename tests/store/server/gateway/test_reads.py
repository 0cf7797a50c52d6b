"""Linearizable reads of remote clients."""

import asyncio
from pathlib import Path

import pytest

import unisono
from tests.store.support.real_members import members
from unisono import Counter
from unisono.store.server.gateway.connection import Reads


async def test_read_sees_the_last_write_and_adds_no_log_entry(tmp_path: Path) -> None:
    async with members(tmp_path) as cluster, unisono.connect(cluster.url) as client:
        own = await cluster.nodes[0].open("visits", Counter)
        visits = await client.open("visits", Counter)
        log = cluster.gateways[0].member.driver.core.state.log
        has_bypassed_log = False
        while not has_bypassed_log:  # an unrelated entry may be outstanding
            written, head = await own.add(), log.head
            assert await visits.get() == written
            has_bypassed_log = log.head == head


async def test_read_survives_the_loss_of_its_connection(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    cut = asyncio.Event()

    def drop(reads: Reads, _read: object) -> None:
        cut.set()
        monkeypatch.undo()
        reads._peer.close("cut by the test")

    async with members(tmp_path) as cluster, unisono.connect(cluster.url) as client:
        own = await cluster.nodes[0].open("visits", Counter)
        visits = await client.open("visits", Counter)
        monkeypatch.setattr(Reads, "start", drop)
        while not cut.is_set():
            written = await own.add()
            assert await visits.get() == written
