"""Rings of daemons for the rows."""

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from bench.breadth.lab import Lab
from bench.engine.ring import form
from unisono.cli.demo import local_cluster


def rings(lab: Lab, size: int = 3) -> Iterator[tuple[str, list[str]]]:
    """Yield each system with the prefix of a command on the first host of its ring. Needs root."""
    for system, kind in ("unisono", "u"), ("corosync", "c"):
        if system == "unisono" or system in lab.peers:
            with form(kind * size, clear=False, mtu=1500) as ring:
                lab.pids[system] = [each.pid for each in ring.daemons.values()]
                yield system, ring.network.host(1).command()


@contextmanager
def local_ring(lab: Lab, *, ais: bool = False) -> Iterator[list[Path]]:
    """Run three daemons on loopback, and yield their instance directories."""
    local_cluster.TOKEN_MILLISECONDS = 5000  # for a busy machine
    nodes = local_cluster.make_daemons(lab.dir, 3)
    services = local_cluster.make_ais_daemons(lab.dir, nodes) if ais else []
    try:
        for each in *nodes, *services:
            each.start()
        local_cluster.await_members(nodes)
        local_cluster.await_service(services)
        lab.pids.setdefault("unisono", []).extend(each.pid for each in (*nodes, *services))
        yield [each.directory for each in nodes]
    finally:
        local_cluster.stop_all(services)
        local_cluster.stop_all(nodes)
