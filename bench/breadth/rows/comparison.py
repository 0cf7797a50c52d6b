"""The comparison of the members' data on request, beside etcd's hash of each member's keys."""

from collections.abc import Iterable

from bench.breadth import seeds
from bench.breadth.data import VALUE
from bench.breadth.lab import BIN, Lab, row
from bench.breadth.peers import fill_etcd


async def compare(lab: Lab, snapshot: Iterable[bytes], unit: str, n: int) -> None:
    lab.restore(snapshot)
    lab.start()
    with lab.timed(call := f"admin.compare, per {unit}", n):
        assert lab.store.admin.compare().is_equal
    with lab.timed(command := f"unisono admin compare, per {unit}", n):
        lab.run(BIN / "unisono", "admin", "compare", "--url", lab.url)
    if lab.etcd:
        async with lab.etcd.connect() as client:
            await fill_etcd(client, n)
        for step in call, command:
            with lab.timed(step, n, "etcd"):
                lab.run(*lab.etcd.command, "endpoint", "hashkv", "--cluster")


@row(10_000, 100_000)
async def compare_keys(lab: Lab, n: int) -> None:
    await compare(lab, seeds.one_dict(n), "key", n)


@row(2_000, 20_000)
async def compare_objects(lab: Lab, n: int) -> None:
    """`n` Dicts with one key each, for which etcd has `n` keys."""
    await compare(lab, seeds.many_dicts(n, VALUE, None), "Dict", n)
