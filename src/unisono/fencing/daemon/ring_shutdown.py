"""Resigns before the local cluster daemon stops, and rejoins afterwards.

Pacemaker does not fence a node that has left cleanly, so nothing else would release the VMs that
are off here. The cluster daemon lets its CFG clients vote on a shutdown and serves them meanwhile;
see Corosync's exec/cfg.c. This client never objects. It consents by disconnecting, which needs no
request that the daemon could refuse.
"""

import asyncio
from contextlib import ExitStack
from typing import Final

from unisono._base.errors import UnisonoError
from unisono.engine.client.service import Service
from unisono.engine.wire.ipc import cfg
from unisono.fencing.daemon.host_group import HostGroup

RETRY_SECONDS: Final = 0.5
VOTE_SECONDS_MAX: Final = 6.0
"""Time after which a shutdown must have been vetoed or abandoned. A vote lasts up to 5 s."""


async def follow_shutdowns(group: HostGroup, instance: str | None) -> None:
    """Take part in the cluster daemon's shutdown votes until cancelled."""
    while True:
        try:
            await _vote(group, instance)
        except (UnisonoError, OSError, RuntimeError):  # the latter if no thread can start
            group.resume()  # the cluster daemon is gone, so the group waits for the next one
        await asyncio.sleep(RETRY_SECONDS)


async def _vote(group: HostGroup, instance: str | None) -> None:
    loop, connection = asyncio.get_running_loop(), ExitStack()

    def subscribe() -> Service:
        service = connection.enter_context(Service("cfg", instance))
        service.execute(cfg.encode_trackstart())
        return service

    subscribing = loop.run_in_executor(None, subscribe)  # the libqb handshake blocks
    try:
        service = await asyncio.shield(subscribing)
        while service.read_event() is None:
            if not await _wait_readable(service):
                group.resume()
        await group.suspend()
    finally:
        subscribing.add_done_callback(lambda _: connection.close())


async def _wait_readable(service: Service) -> bool:
    loop, descriptors = asyncio.get_running_loop(), service.descriptors()
    readable = loop.create_future()
    for descriptor in descriptors:
        loop.add_reader(descriptor, readable.cancel)
    try:
        await asyncio.wait([readable], timeout=VOTE_SECONDS_MAX)
    finally:
        for descriptor in descriptors:
            loop.remove_reader(descriptor)
    return readable.done()
