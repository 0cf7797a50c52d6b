"""Run a program on one host at a time, and fail over to another host if that one fails.

    python examples/run_on_leader.py --listen 127.0.0.1:7001 python3 -m http.server 8000
    python examples/run_on_leader.py --listen 127.0.0.1:7002 python3 -m http.server 8000
    python examples/run_on_leader.py --listen 127.0.0.1:7003 python3 -m http.server 8000

The environment variable LEADER_TOKEN holds a fencing token, which increases with every new leader.
Storage that rejects tokens lower than the highest it has seen is protected even against a leader
that was suspended and has not yet noticed that it was replaced.
"""

import argparse
import asyncio
import os
import sys

import unisono
from unisono.replicated import LockLost

PEERS = ["127.0.0.1:7001", "127.0.0.1:7002", "127.0.0.1:7003"]
GRACE_PERIOD_SECONDS = 5
KILL_SECONDS = 1


async def run(command: list[str], token: int) -> int:
    """Run the program. On cancellation, send SIGTERM, then SIGKILL after a grace period."""
    environment = {**os.environ, "LEADER_TOKEN": str(token)}
    process = await asyncio.create_subprocess_exec(*command, env=environment)
    try:
        return await process.wait()
    except asyncio.CancelledError:
        process.terminate()
        try:
            await asyncio.wait_for(process.wait(), GRACE_PERIOD_SECONDS)
        except TimeoutError:
            process.kill()
            await process.wait()
        raise


async def main(arguments: argparse.Namespace) -> int:
    async with unisono.embedded(
        "leader", listen=arguments.listen, peers=arguments.peers, key_file=arguments.key_file
    ) as node:
        while True:
            print("waiting", flush=True)
            try:
                # The next leader starts only after this one has had time to stop its program.
                async with node.lock("leader", grace=GRACE_PERIOD_SECONDS + KILL_SECONDS) as lock:
                    print(f"leading, token {lock.token}", flush=True)
                    return await run(arguments.command, lock.token)
            except LockLost as error:  # another host takes over
                print(error, flush=True)


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--listen", help="address of this process; one of --peers")
    parser.add_argument("--peers", nargs="+", default=PEERS, help="addresses of all hosts")
    parser.add_argument("--key-file", default="leader.key", help="shared key; created if missing")
    parser.add_argument("command", nargs=argparse.REMAINDER, help="program to run")
    arguments = parser.parse_args()
    if not arguments.command:
        parser.error("a program is required")
    try:
        sys.exit(asyncio.run(main(arguments)))
    except KeyboardInterrupt:
        sys.exit(130)
    except unisono.UnisonoError as error:
        sys.exit(f"run_on_leader.py: {error}")
