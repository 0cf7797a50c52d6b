"""Small client programs and event helpers for the tests of the simulated cluster."""

import asyncio

import unisono
from unisono import Gap, Message, View
from unisono.engine.values import Event
from unisono.testing import Process


async def collect(group: unisono.Group, events: list[Event]) -> None:
    """Append the group's events to `events` until the client leaves the group."""
    async for event in group:
        events.append(event)


async def listen(instance: Process, events: list[Event], *, reconnect: bool = True) -> None:
    """Join group "x" and record its events."""
    async with unisono.connect(instance, reconnect=reconnect) as node, node.group("x") as group:
        await collect(group, events)


async def chatter(instance: Process, events: list[Event], count: int, pause: float) -> None:
    """Join group "x", record its events, and send `count` messages after one second."""
    async with unisono.connect(instance, reconnect=True) as node, node.group("x") as group:
        async with asyncio.TaskGroup() as tasks:
            listening = tasks.create_task(collect(group, events))
            await asyncio.sleep(1)
            for number in range(count):
                await group.send(b"%s:%d" % (str(instance).encode(), number))
                await asyncio.sleep(pause)
            await asyncio.sleep(25)
            listening.cancel()


def contents(events: list[Event]) -> list[bytes]:
    """Return the payloads of all messages."""
    return [event.data for event in events if isinstance(event, Message)]


def views(events: list[Event]) -> list[tuple[int, ...]]:
    """Return the node IDs in each view."""
    return [tuple(m.node_id for m in event.members) for event in events if isinstance(event, View)]


def gaps(events: list[Event]) -> int:
    """Return the number of reconnections."""
    return sum(isinstance(event, Gap) for event in events)
