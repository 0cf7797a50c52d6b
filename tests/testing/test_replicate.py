"""Tests of `unisono.replicate` on a simulated cluster: state transfer and application errors."""

import asyncio
from collections.abc import Iterator

import pytest

import unisono
from unisono.testing import Cluster, Process

MEGABYTE = 1_000_000


class Words:
    """A list of words that rejects the operation b"no"."""

    def __init__(self) -> None:
        self.words: list[bytes] = []

    def apply(self, operation: bytes) -> None:
        if operation == b"no":
            raise ValueError("no")
        self.words.append(operation)

    def snapshot(self) -> Iterator[bytes]:
        return iter(self.words)

    def restore(self, records: Iterator[bytes]) -> None:
        self.words = list(records)


@pytest.mark.long
def test_large_state_transfer_completes_during_writes() -> None:
    c = Cluster(2, seed=1)
    states = {1: Words(), 2: Words()}
    synced: list[unisono.Synced] = []

    async def run(instance: Process) -> None:
        def watch(event: object) -> None:
            if isinstance(event, unisono.Synced):
                synced.append(event)

        async with (
            unisono.connect(instance) as node,
            unisono.replicate(
                node, "words", states[instance.node], nodes=1, watch=watch
            ) as replica,
        ):
            if instance.node == 1:
                await asyncio.gather(*(replica.commit(bytes([n]) * 900_000) for n in range(9)))
                c.spawn(2, run)
            for number in range(20):
                await replica.commit(b"%d of %d" % (number, instance.node), b"and more")
            await asyncio.sleep(10)
            states[1].words[0] = b"by mistake"
            replica.verify()
            await asyncio.sleep(10)

    async def main() -> None:
        await c.spawn(1, run).wait()

    c.run(main())
    assert states[1].words == states[2].words
    assert len(states[1].words) == 9 + 2 * 2 * 20
    assert max(each.received_bytes for each in synced) > 8 * MEGABYTE
    assert synced[-1].copied_to


def test_exception_in_apply_propagates_to_caller() -> None:
    c = Cluster(1, seed=1)
    replicas: list[unisono.Replica] = []

    async def run(node: unisono.Node, *words: bytes) -> None:
        async with unisono.replicate(node, "words", Words()) as replica:
            replicas.append(replica)
            for word in words:
                await replica.commit(word)
            raise KeyError

    async def main() -> None:
        async with c.connect(1) as node:
            with pytest.raises(ValueError, match="no"):
                await run(node, b"yes", b"no")
            with pytest.raises(unisono.UsageError):
                await replicas[0].commit(b"yes")
            with pytest.raises(KeyError):
                await run(node, b"yes")

    c.run(main())
