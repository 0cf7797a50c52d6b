"""What a member says of the others when it is cut off, before and after it notices."""

import asyncio

import unisono
from tests.cli.test_store_overview import read, simulate
from unisono.cli.watch.store_panel import summarize_store
from unisono.testing import Cluster


def test_backup_that_hears_nobody_blames_nobody() -> None:
    cluster = Cluster(3)

    async def work(*nodes: unisono.Cluster) -> None:
        store = await read(nodes[0])
        backup = next(n for n, each in enumerate(store.members) if each.name != store.primary)
        await (await nodes[backup].open("items", unisono.Dict)).set("key", "value")
        others = [node for node in cluster.nodes if node != cluster.nodes[backup]]
        cluster.partition([cluster.nodes[backup]], others)
        store = await read(nodes[backup])
        assert [each.state for each in store.members if each.id != store.member] == ["unknown"] * 2
        assert not store.missing_voters
        panel = summarize_store(store)
        assert (panel.verdict, panel.codes) == ("degraded", ("unanswered",))

        await asyncio.sleep(20)
        panel = summarize_store(await read(nodes[backup]))
        assert panel.codes[:2] == ("voter_unreachable",) * 2
        assert {row[2] for row in panel.tables[0].rows} == {"present", "unreachable"}

    simulate(cluster, work)
