"""Tests of linearizable reads through the direct channel between real embedded members."""

import asyncio
from collections.abc import Callable, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

import unisono
from tests.engine.embedded.cluster import SECONDS_MAX, members
from unisono import Counter
from unisono._base.config.settings import Settings
from unisono._base.ids import SECOND
from unisono._engine.core.node_core import NodeCore
from unisono._engine.embedded import running_member
from unisono._engine.embedded.direct import DirectChannel
from unisono._engine.totem.acknowledgements import Acknowledgements


async def open_counters(nodes: Sequence[unisono.Cluster]) -> list[Counter]:
    return await asyncio.gather(*(node.open("count", Counter) for node in nodes))


def confirmed_reads(node: unisono.Cluster) -> int:
    return int(node._member.driver.core.counters["confirmed_reads"])


async def test_read_follows_a_write_elsewhere(tmp_path: Path) -> None:
    async with members(tmp_path) as nodes, asyncio.timeout(SECONDS_MAX):
        counters = await open_counters(nodes)
        while not all(map(confirmed_reads, nodes)):
            for writer, reader in zip(counters, counters[1:] + counters[:1], strict=True):
                written = await writer.add()
                assert await reader.get() == written
                assert await reader.get() == written


async def test_lost_datagram_falls_back_to_the_log(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    lost: list[object] = []
    monkeypatch.setattr(DirectChannel, "send", lambda *arguments: lost.append(arguments))
    async with members(tmp_path) as nodes, asyncio.timeout(SECONDS_MAX):
        counter, *_ = await open_counters(nodes)
        while not lost:
            await counter.get()
        assert not confirmed_reads(nodes[0])


async def test_read_waits_for_a_message_that_is_safe_only_elsewhere(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The reader misses the acknowledgements, so its ring withholds the write for a while."""
    async with members(tmp_path) as nodes, asyncio.timeout(SECONDS_MAX):
        writer, reader, _ = await open_counters(nodes)
        receive = Acknowledgements.receive
        deaf, is_stale = nodes[1].admin.node_id, False
        while not is_stale:
            await writer.add()
            with monkeypatch.context() as patch:
                patch.setattr(
                    Acknowledgements,
                    "receive",
                    lambda self, *rest: self._context.me != deaf and receive(self, *rest),
                )
                written = await writer.add()
                is_stale = (
                    nodes[1]._member.catalog.read_builtin("Counter", b"count")._export() < written
                )
                assert await reader.get() == written


@pytest.mark.long
async def test_excluded_member_does_not_confirm_a_stale_read(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The reader's ring and lease stand still, so it trusts its view. Direct datagrams arrive."""
    make_settings = vars(running_member)["make_settings"]  # as patched by the fixture

    def make_impatient_settings(*arguments: Any) -> Settings:
        settings = make_settings(*arguments)
        ring = replace(settings.ring, token_timeout_ns=SECOND, consensus_ns=SECOND)
        return replace(settings, ring=ring)

    monkeypatch.setattr(running_member, "make_settings", make_impatient_settings)
    async with members(tmp_path) as nodes, asyncio.timeout(SECONDS_MAX):
        reader, writer, _ = await open_counters(nodes)
        driver: Any = nodes[0]._member.driver
        frozen = driver._direct_reads._channel
        while not (confirmed_reads(nodes[0]) and frozen.is_drained and driver.is_synced):
            await reader.get()
        with monkeypatch.context() as patch:
            for name in ("receive", "expire", "deadline", "_check_lease"):
                patch.setattr(NodeCore, name, skip_for(frozen._core, getattr(NodeCore, name)))
            written = await writer.add()
            assert driver.is_synced
            read = asyncio.create_task(reader.get())
            while not (read.done() or driver.core.client.pending):
                await asyncio.sleep(0.005)
            assert read.cancel(), f"read {read.result()} after {written} had been written"


def skip_for(core: NodeCore, method: Callable[..., Any]) -> Callable[..., Any]:
    return lambda self, *rest: None if self is core else method(self, *rest)
