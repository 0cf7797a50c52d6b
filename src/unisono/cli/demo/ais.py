"""`unisono dev demo ais`: a checkpoint survives a node failure and a crash of the whole cluster.

The values are random and the demo keeps its own record of them, against which it compares what the
daemons return.
"""

import secrets
from typing import Final

from unisono.ais import blocking
from unisono.cli.demo.local_cluster import (
    AisDaemon,
    await_members,
    await_service,
    make_ais_daemons,
    make_daemons,
)
from unisono.cli.demo.scenario import WAIT_SECONDS_MAX, Scenario

CHECKPOINT: Final = "orders"
BATCH_SIZE: Final = 50


def run(scenario: Scenario) -> None:
    """Run the demo."""
    scenario.step("Start three nodes, each with unisonod and unisono-aisd")
    nodes = make_daemons(scenario.directory, 3)
    daemons = make_ais_daemons(scenario.directory, nodes)
    scenario.start(*nodes)
    await_members(nodes)
    scenario.start(*daemons)
    await_service(daemons)
    written = _write(scenario, daemons[0], first=1)

    scenario.step("Node 1 crashes (SIGKILL), and the other two carry on")
    daemons[0].kill()
    nodes[0].kill()
    _verify(scenario, daemons[1], written)
    written |= _write(scenario, daemons[1], first=len(written) + 1)

    scenario.step("Nodes 2 and 3 crash as well, so no process holds the data any more")
    for process in (*daemons, *nodes):
        process.kill()

    scenario.step("Restart only node 1, which missed the last writes, and node 3")
    scenario.start(*nodes[::2])
    await_members(nodes[::2])
    scenario.start(*daemons[::2])
    await_service(daemons[::2])
    for daemon in daemons[::2]:
        _verify(scenario, daemon, written)


def _write(scenario: Scenario, daemon: AisDaemon, first: int) -> dict[str, bytes]:
    """Add a batch of sections to the checkpoint, and return them."""
    batch = {f"order-{first + index}": secrets.token_bytes(32) for index in range(BATCH_SIZE)}
    with (
        blocking.connect(daemon.directory, timeout=WAIT_SECONDS_MAX) as session,
        session.checkpoint(CHECKPOINT) as checkpoint,
    ):
        for name, value in batch.items():
            checkpoint.set(name, value)
    scenario.show(f"wrote {len(batch)} orders to a checkpoint through {daemon.name}")
    return batch


def _verify(scenario: Scenario, daemon: AisDaemon, written: dict[str, bytes]) -> None:
    with (
        blocking.connect(daemon.directory, timeout=WAIT_SECONDS_MAX) as session,
        session.checkpoint(CHECKPOINT, create=None) as checkpoint,
    ):
        found = {name: checkpoint.get(name) for name in written}
    scenario.check(f"{daemon.name} returns all {len(written)} orders unchanged", found == written)
