"""The daemon does not go on serving without one of its background tasks."""

import asyncio

import pytest

from unisono.ais.daemon.leases import Leases
from unisono.testing import Cluster


def test_failed_lease_expiry_stops_the_daemon(monkeypatch: pytest.MonkeyPatch) -> None:
    async def fail(_leases: Leases) -> None:
        await asyncio.sleep(1)
        raise ZeroDivisionError("injected")

    async def main() -> None:
        task = cluster._ais_daemons._daemons[1].process.task
        assert task is not None
        with pytest.raises(ZeroDivisionError, match="injected"):
            await asyncio.wait_for(task, 10)

    monkeypatch.setattr(Leases, "expire", fail)
    cluster = Cluster(1, ais="ais {\nstorage: memory\n}")
    cluster.run(main())
