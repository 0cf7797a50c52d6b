"""Tests for the quorum flag of views and the guarantees of commits during ring changes."""

import asyncio
from collections.abc import Callable

import pytest

import unisono
from unisono import CommitUnknown, Message, View
from unisono.testing import Cluster, Process

MakeCluster = Callable[..., Cluster]


async def listen(instance: Process, seen: list[unisono.View | Message]) -> None:
    async with unisono.connect(instance, reconnect=True) as node, node.group("x") as group:
        async for event in group:
            if isinstance(event, View | Message):
                seen.append(event)


def quorum(seen: list[unisono.View | Message]) -> list[tuple[int, bool | None]]:
    """Return the member count and quorum flag of each view."""
    return [(len(event.members), event.quorate) for event in seen if isinstance(event, View)]


def test_views_report_quorum_during_partition(cluster: MakeCluster) -> None:
    c = cluster(3)
    seen: dict[int, list[unisono.View | Message]] = {node: [] for node in c.nodes}

    async def main() -> None:
        for node in c.nodes:
            c.spawn(node, listen, seen[node])
            await asyncio.sleep(1)
        c.partition([1], [2, 3])
        await asyncio.sleep(10)
        c.heal()
        await asyncio.sleep(10)

    c.run(main())
    assert quorum(seen[1])[-3:] == [(3, True), (1, False), (3, True)]
    # The majority never sees an inquorate view, even while its ring changes.
    assert quorum(seen[2])[-3:] == [(3, True), (2, True), (3, True)]


@pytest.mark.long
def test_quorum_change_without_membership_change_yields_a_view(
    cluster: MakeCluster,
) -> None:
    c = cluster(3)
    seen: list[unisono.View | Message] = []

    async def main() -> None:
        c.spawn(1, listen, seen)
        await asyncio.sleep(1)
        c.crash(2)
        await asyncio.sleep(10)
        c.crash(3)
        await asyncio.sleep(10)
        c.start(2)
        await asyncio.sleep(10)

    c.run(main())
    assert quorum(seen) == [(1, True), (1, False), (1, True)]
    assert not any(view.joined or view.left for view in seen[1:] if isinstance(view, View))


@pytest.mark.long
def test_commits_before_a_partition_reach_the_majority(
    cluster: MakeCluster,
) -> None:
    c = cluster(3)
    seen: dict[int, list[unisono.View | Message]] = {node: [] for node in c.nodes}
    done: list[bytes] = []
    unknown: list[bytes] = []

    async def write(instance: Process) -> None:
        async with unisono.connect(instance) as node, node.group("x") as group:
            for number in range(2_000):
                data = b"%d" % number
                try:
                    await group.commit(data)
                except CommitUnknown:
                    unknown.append(data)
                    return
                done.append(data)

    async def main() -> None:
        for node in (2, 3):
            c.spawn(node, listen, seen[node])
        await asyncio.sleep(1)
        c.spawn(1, write)
        while len(done) < 20:
            await asyncio.sleep(0.0001)
        c.partition([1], [2, 3])
        await asyncio.sleep(10)

    c.run(main())
    assert len(unknown) == 1
    for node in (2, 3):
        got = [event.data for event in seen[node] if isinstance(event, Message)]
        assert got[: len(done)] == done


def test_commit_waits_for_paused_daemon(cluster: MakeCluster) -> None:
    c = cluster(3)

    async def main() -> None:
        async with c.connect(1) as node, node.group("x") as group:
            c.pause(1)
            with pytest.raises(TimeoutError):
                async with asyncio.timeout(5):
                    await group.commit(b"write")
            c.resume(1)
            await asyncio.sleep(10)
            await group.commit(b"again")

    c.run(main())


def test_commit_that_is_pending_during_a_leave_needs_quorum() -> None:
    cluster = Cluster(3)

    async def main() -> None:
        async with cluster.connect(1, timeout=60) as node:
            async with node.group("orders") as group:
                await group.next()
                cluster.partition([1], [2, 3])
                await asyncio.sleep(0.3)
                commit = asyncio.create_task(group.commit(b"order"))
                await asyncio.sleep(0.1)
            with pytest.raises(CommitUnknown):
                await commit
            await asyncio.sleep(20)

    cluster.run(main())
