"""Backups, restarts and refills of a large state."""

import os

from bench.breadth.data import VALUE
from bench.breadth.lab import BIN, Lab, row
from bench.breadth.peers import fill_redis
from tests.rigs.processes.programs import free_ports, kill_group, wait_until


def recover(lab: Lab, count: int, value: str | bytes) -> None:
    size, megabytes = max(1, 100_000 // len(value)), count * len(value) / 1e6
    lab.start()
    rss = lab.resident_bytes()
    with lab.timed("load, per MB", megabytes):
        lab.fill("d", count, value, size)
    lab.note("memory of a key", bytes=(lab.resident_bytes() - rss) / count)
    with lab.timed("admin backup, per MB", megabytes):
        lab.run(BIN / "unisono", "admin", "backup", lab.dir / str(lab.backup), "b.backup")
    with lab.timed("admin verify, per MB", megabytes):
        lab.run(BIN / "unisono", "admin", "verify", "b.backup")
    with lab.timed("admin restore, per MB", megabytes):
        lab.run(BIN / "unisono", "admin", "restore", "b.backup", "restored", "--new-key", "--yes")
    ends = {
        "a crash": lab.cluster.kill,
        "a stop": lambda number: lab.cluster.members[number].stop(),
        "the loss of its disk": lab.cluster.wipe,
    }
    for step, end in ends.items():
        end(lab.backup)
        with lab.timed(f"start after {step}, per MB", megabytes):
            lab.start_members(lab.backup)
    for system, server in lab.redises:
        rss = lab.resident_bytes(system)
        with lab.timed("load, per MB", megabytes, system):
            fill_redis(server, count, value, size)
        lab.note("memory of a key", system, bytes=(lab.resident_bytes(system) - rss) / count)
        if system == "redis":
            with lab.timed("admin backup, per MB", megabytes, system):
                server.save()
            with lab.timed("start after the loss of its disk, per MB", megabytes, system):
                replica = lab.start_redis(
                    system, *free_ports(1), "--replicaof", "127.0.0.1", server.port
                )
                wait_until(
                    lambda replica=replica: (
                        replica.info("replication")["master_link_status"] == "up"
                    )
                )
            kill_group(server.process)
            with lab.timed("start after a crash, per MB", megabytes, system):
                lab.start_redis(system, server.port, "--appendonly", "yes")


@row(30_000, 300_000)
def recovery_small_keys(lab: Lab, n: int) -> None:
    recover(lab, n, VALUE)


@row(3_000, 30_000)
def recovery_10kb_keys(lab: Lab, n: int) -> None:
    recover(lab, n, os.urandom(10_000))
