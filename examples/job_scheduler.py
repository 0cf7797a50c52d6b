"""Run a periodic job on one of several hosts, with automatic failover.

    python examples/job_scheduler.py --listen 127.0.0.1:7001 --data-dir jobs1 --every 10 ./backup.sh
    python examples/job_scheduler.py --listen 127.0.0.1:7002 --data-dir jobs2 --every 10 ./backup.sh
    python examples/job_scheduler.py --listen 127.0.0.1:7003 --data-dir jobs3 --every 10 ./backup.sh

Every ten seconds, one of the schedulers runs the command. If its host fails before the job is
recorded as complete, another scheduler runs the job again (at-least-once execution). A
scheduler that is partitioned kills its job before another one can start it. The schedule goes
on if the command fails, if --every changes, or after a host's clock has been wrong.
"""

import argparse
import asyncio
import sys
import time

import unisono

PEERS = ["127.0.0.1:7001", "127.0.0.1:7002", "127.0.0.1:7003"]
KILL_SECONDS = 1


async def run(command: list[str]) -> str:
    """Run the command and describe its outcome. Kill it if this task is cancelled."""
    try:
        process = await asyncio.create_subprocess_exec(*command)
    except OSError as error:
        return f"cannot start the command: {error}"
    try:
        return f"exit status {await process.wait()}"
    except asyncio.CancelledError:
        process.kill()
        await process.wait()
        raise


async def lead(cluster: unisono.Cluster, command: list[str], period: float) -> None:
    """Become the job's only scheduler, so that one clock decides, and run it once per interval."""
    job = " ".join(command)
    async with cluster.lock(job, grace=KILL_SECONDS) as held:
        done = await held.open("done", unisono.Dict[str, float])  # when its last interval began
        while True:
            last = await done.get(job, 0)
            if last > time.time() + period:
                print("the last run lies in the future: check the clocks", flush=True)
                last = 0
            interval = int(time.time() // period)
            if interval * period > last:
                outcome = await run(command)
                await done.set(job, interval * period)
                print(f"interval {interval}: {outcome}", flush=True)
            await asyncio.sleep(min(period, (interval + 1) * period - time.time()))


async def schedule(cluster: unisono.Cluster, command: list[str], period: float) -> None:
    """Lead whenever no other scheduler does."""
    await cluster.ready()
    print("ready", flush=True)
    while True:
        try:
            await lead(cluster, command, period)
        except (unisono.LeaseLost, unisono.Unavailable, unisono.CommitUnknown) as error:
            print(error, flush=True)  # the command has finished, or cancellation has killed it


async def main(arguments: argparse.Namespace) -> None:
    async with unisono.embedded(
        "jobs",
        listen=arguments.listen,
        peers=arguments.peers,
        key_file=arguments.key_file,
        data_dir=arguments.data_dir,
    ) as cluster:
        await schedule(cluster, arguments.command, arguments.every)


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--listen", help="address of this process; one of --peers")
    parser.add_argument("--peers", nargs="+", default=PEERS, help="addresses of all schedulers")
    parser.add_argument("--key-file", default="jobs.key", help="shared key; created if missing")
    parser.add_argument("--data-dir", required=True, help="directory of this process's data")
    parser.add_argument("--every", type=float, default=60, help="seconds between two runs")
    parser.add_argument("command", nargs=argparse.REMAINDER, help="command to run")
    arguments = parser.parse_args()
    if not arguments.command:
        parser.error("a command is required")
    try:
        asyncio.run(main(arguments))
    except KeyboardInterrupt:
        sys.exit(130)
    except unisono.UnisonoError as error:
        sys.exit(f"job_scheduler.py: {error}")
