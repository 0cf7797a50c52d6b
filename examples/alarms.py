"""Broadcast cluster-wide alarms that only root can send and any user can receive.

python examples/alarms.py send disk "/var is full" [--instance DIR]     as root
python examples/alarms.py listen disk [--instance DIR]                  as any user
"""

import argparse
import asyncio
import signal
import sys

from unisono import ClusterError, ais

CHANNEL = "system/alarms"
"""Only root can create objects whose names start with `system/`."""
ROOT = (ais.Entry(0, uid=0),)


async def send(session: ais.Session, topic: str, text: str) -> None:
    """Publish an alarm and retain it for one minute for late subscribers."""
    async with session.channel(CHANNEL, policy=ais.EVERYBODY_RECEIVES) as alarms:
        await alarms.publish(text.encode(), topic, priority=0, keep=60)


async def listen(session: ais.Session, topic: str) -> None:
    """Print the alarms that root publishes on `topic`."""
    async with (
        session.channel(CHANNEL, create=False, publishes=False) as alarms,
        alarms.subscribe(topic, senders=ROOT) as events,
    ):
        print("listening", flush=True)
        async for event in events:
            print(f"node {event.sender.node}: {event.data.decode()}", flush=True)


async def main(arguments: argparse.Namespace) -> None:
    # The SIGINT handler of `asyncio.run` can miss a signal that arrives as the loop goes to sleep.
    if task := asyncio.current_task():
        asyncio.get_running_loop().add_signal_handler(signal.SIGINT, task.cancel)
    async with ais.connect(arguments.instance) as session:
        if arguments.action == "send":
            await send(session, arguments.topic, arguments.text)
        else:
            await listen(session, arguments.topic)


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("action", choices=("send", "listen"))
    parser.add_argument("topic")
    parser.add_argument("text", nargs="?", default="")
    parser.add_argument("--instance", help="instance directory of the daemon")
    try:
        asyncio.run(main(parser.parse_args()))
    except (KeyboardInterrupt, asyncio.CancelledError):
        sys.exit(130)
    except ClusterError as error:
        sys.exit(f"alarms.py: {error}")
