"""The AIS state on a ring that keeps running while some members are without a quorum lease."""

import asyncio

import pytest

from unisono import ais
from unisono._base.ids import Nanos
from unisono.engine.totem.machine import Totem
from unisono.testing import Cluster, Process


@pytest.mark.long
@pytest.mark.parametrize("writer_crashes", [False, True])
def test_write_that_was_committed_meanwhile_survives(
    writer_crashes: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Safe delivery counts as their acknowledgement, so those members must not discard it."""
    lapsed: set[int] = set()
    original = Totem.has_lease

    def has_lease(totem: Totem, now: Nanos, *, had_lease: bool | None) -> bool | None:
        return totem._context.me not in lapsed and original(totem, now, had_lease=had_lease)

    monkeypatch.setattr(Totem, "has_lease", has_lease)
    cluster = Cluster(3, ais="ais {\nstorage: memory\n}", failover_timeout=0.4)

    async def write(instance: Process) -> None:
        async with ais.connect(instance) as session, session.checkpoint("table") as table:
            await table.set("key", b"old")
            lapsed.update((2, 3))
            await table.set("key", b"new")

    async def read(instance: Process) -> bytes:
        async with ais.connect(instance) as session, session.checkpoint("table") as table:
            return await table["key"]

    async def main() -> None:
        await cluster.spawn(1, write).wait()
        if writer_crashes:
            cluster.crash(1)
        lapsed.clear()
        await asyncio.sleep(1)
        assert await cluster.spawn(2, read).wait() == b"new"

    cluster.run(main())
