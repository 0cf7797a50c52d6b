"""Run a service on one node at a time, and fail over to another node if that one fails.

    python examples/one_at_a_time.py [--instance DIR]

Start this script on every node.
"""

import argparse
import asyncio
import signal
import sys

from unisono import ClusterError, ais


async def serve() -> None:
    """Run the service. This task may be cancelled at any time."""
    print("serving", flush=True)
    await asyncio.Event().wait()


async def serve_with_lock(session: ais.Session) -> None:
    """Acquire the lock, then run the service until the lock may have been lost."""
    print("waiting", flush=True)
    try:
        async with session.lock("master"):  # the block is cancelled if the lock is lost
            try:
                await serve()
            finally:
                print("not serving any more", flush=True)
    except ais.LeaseLost as error:
        print(error, flush=True)


async def main(instance: str | None) -> None:
    # The SIGINT handler of `asyncio.run` can miss a signal that arrives as the loop goes to sleep.
    if task := asyncio.current_task():
        asyncio.get_running_loop().add_signal_handler(signal.SIGINT, task.cancel)
    while True:
        try:
            async with ais.connect(instance) as session:
                while True:  # unlike a new session, this one can end its old lease early
                    await serve_with_lock(session)
        except ClusterError as error:
            print(error, flush=True)
            await asyncio.sleep(1)


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--instance", help="instance directory of the daemon")
    try:
        asyncio.run(main(parser.parse_args().instance))
    except (KeyboardInterrupt, asyncio.CancelledError):
        sys.exit(130)
