"""The daemon and its clients, beside Corosync."""

import asyncio
import subprocess
import time
from contextlib import AsyncExitStack

import unisono
from bench.breadth.data import VALUE, batches, key
from bench.breadth.lab import BIN, Lab, row
from bench.breadth.libcpg import Cpg
from bench.breadth.rings import local_ring, rings
from tests.rigs.processes.programs import free_ports, kill_group, wait_until
from unisono import blocking

PYSYNCOBJ = ("pysyncobj==0.3.14",)


@row(200, 2000)
def cmap(lab: Lab, n: int) -> None:
    """Corosync's own tool against each daemon, then Unisono's. A user may write 4,096 keys."""
    (lab.dir / "keys").write_text("".join(f"t.{key(i)} str {VALUE}\n" for i in range(n)))
    for system, host in rings(lab):
        tool = *host, "/usr/sbin/corosync-cmapctl"
        ours = (*host, BIN / "unisono", "corosync", "cmapctl") if system == "unisono" else tool
        for name, command in ("libcmap", tool), ("cmapctl", ours):
            lab.run(*command, "-g", "totem.version")
            with lab.timed(f"{name}: set, per key", n, system):
                lab.run(*command, "-p", lab.dir / "keys")
            with lab.timed(f"{name}: iterate and get, per key", n, system):
                assert lab.run(*command, "t.").count(b"\n") == n
            tracker = lab.spawn(
                system, *tool, "-T", "t.", stdin=subprocess.PIPE, stdout=subprocess.DEVNULL
            )
            time.sleep(0.3)
            with lab.timed(f"{name}: delete with a tracker, per key", n, system):
                lab.run(*command, "-D", "t.")
            kill_group(tracker)


@row(3, 8, 16)
def formation(lab: Lab, n: int) -> None:
    from bench.engine.ring import DEFAULT_TIMERS
    from tests.rigs.namespaces.secure import encrypted_corosync, secure

    for system, make, kind in ("unisono", secure, "u"), ("corosync", encrypted_corosync, "c"):
        if system == "unisono" or system in lab.peers:
            with make(kind * n, totem=DEFAULT_TIMERS) as ring:
                with lab.timed("start until all share a group, per node", n, system):
                    ring.start()
                    lab.pids[system] = [each.pid for each in ring.daemons.values()]
                    ring.wait_views(timeout=120)


@row(30, 300)
def libcpg(lab: Lab, n: int) -> None:
    """One program with `n` connections of libcpg."""
    for system, host in rings(lab):
        lab.run_part(system, host, use_libcpg, n)


def use_libcpg(lab: Lab, system: str, n: int) -> None:
    cpg = Cpg()
    with lab.timed("initialize and join, per group", n, system):
        handles = [cpg.join(b"g%d" % i) for i in range(n)]
        cpg.echo(handles[-1], b"x")
    with lab.timed("a message in each group in turn", 600, system):
        for i in range(600):
            cpg.echo(handles[i % n], VALUE.encode())
    with lab.timed("idle, per second", 2, system):
        time.sleep(2)
    with lab.timed("a message of 1 MB", 10, system):
        for _ in range(10):
            cpg.echo(handles[0], bytes(1_000_000))
    with lab.timed("corosync-cpgtool, per group", n, system):
        lab.run("/usr/sbin/corosync-cpgtool")
    with lab.timed("corosync-cmapctl -m stats, per connection", n, system):
        lab.run("/usr/sbin/corosync-cmapctl", "-m", "stats")
    with lab.timed("finalize, per group", n, system):
        for handle in handles:
            cpg.call("cpg_finalize", handle)


@row(1000, 10_000)
def python_groups(lab: Lab, n: int) -> None:
    """The Python clients, beside libcpg through ctypes, which has no safe delivery."""
    for system, host in rings(lab):
        lab.run_part(system, host, use_groups if system == "unisono" else use_groups_of_libcpg, n)


def use_groups_of_libcpg(lab: Lab, system: str, n: int) -> None:
    cpg, data = Cpg(), bytes(100)
    handle = cpg.join(b"g")
    for client in "asyncio", "blocking":
        with lab.timed(f"send and receive, {client}", n, system):
            for batch in batches(n):
                cpg.echo(handle, data, len(batch))
        with lab.timed(f"commit, {client}", 300, system):
            for _ in range(300):
                cpg.echo(handle, data)
    with lab.timed("join and leave a group, asyncio", 100, system):
        for i in range(100):
            other = cpg.join(b"g%d" % i)
            cpg.echo(other, data)
            cpg.call("cpg_finalize", other)


async def use_groups(lab: Lab, system: str, n: int) -> None:
    data = bytes(100)
    async with unisono.connect() as node, node.group("g") as group:
        await group.next()
        with lab.timed("send and receive, asyncio", n):
            for batch in batches(n):
                for _ in batch:
                    await group.send(data)
                for _ in batch:
                    await group.next()
        with lab.timed("commit, asyncio", 300):
            for _ in range(300):
                await group.commit(data)
                await group.next()
        with lab.timed("join and leave a group, asyncio", 100):
            for i in range(100):
                async with node.group(f"g{i}") as other:
                    await other.next()
    with blocking.connect() as node, node.group("h") as group:
        group.next()
        with lab.timed("send and receive, blocking", n):
            for batch in batches(n):
                for _ in batch:
                    group.send(data)
                for _ in batch:
                    group.next()
        with lab.timed("commit, blocking", 300):
            for _ in range(300):
                group.commit(data)
                group.next()


class Records(list):
    apply = list.append

    def snapshot(self):
        return self[:]

    def restore(self, records):
        self[:] = records


@row(20_000, 200_000)
async def replicate(lab: Lab, n: int) -> None:
    """Three replicas in this process, with `n` records of 100 bytes."""
    from unisono.replication import replicate

    async def start(stack, node, mode, folder):
        client = await stack.enter_async_context(unisono.connect(node))
        state, options = (
            Records(),
            {"data_dir": lab.dir / folder} if mode == "disk" else {"in_memory": True},
        )
        return await stack.enter_async_context(
            replicate(client, mode, state, insecure=True, **options)
        ), state

    with local_ring(lab) as nodes:
        for mode in "memory", "disk":
            async with AsyncExitStack() as stack, AsyncExitStack() as third:
                stacks = zip((stack, stack, third), nodes, "abc", strict=True)
                (replica, _), *_ = await asyncio.gather(
                    *(start(x, node, mode, folder) for x, node, folder in stacks)
                )
                await replica.commit(b"first")
                with lab.timed(f"{mode}: commit, one at a time", 200):
                    for _ in range(200):
                        await replica.commit(bytes(100))
                with lab.timed(f"{mode}: commit, 100 at a time", n):
                    for batch in batches(n, 100):
                        await replica.commit(*[bytes(100)] * len(batch))
                await third.aclose()
                with lab.timed(f"{mode}: transfer to an empty replica, per record", n):
                    replica, state = await start(third, nodes[2], mode, "d")
                    await replica.commit()
                    assert len(state) > n
    if "pysyncobj" in lab.peers:
        use_pysyncobj(lab, n)


def use_pysyncobj(lab: Lab, n: int) -> None:
    """PySyncObj never syncs its journal, so it is a peer only in memory."""
    lab.import_from(PYSYNCOBJ)
    from pysyncobj import SyncObj, SyncObjConf
    from pysyncobj.batteries import ReplList

    addresses, lists = [f"127.0.0.1:{port}" for port in free_ports(3)], [ReplList() for _ in "abc"]
    settings = SyncObjConf(appendEntriesUseBatch=False, autoTickPeriod=0.001)
    nodes = [
        SyncObj(own, [x for x in addresses if x != own], settings, consumers=[records])
        for own, records in zip(addresses, lists, strict=True)
    ]
    for node in nodes:
        lab.callback(node.destroy)
    wait_until(lambda: any(node._isLeader() for node in nodes))
    records = next(x for x, node in zip(lists, nodes, strict=True) if node._isLeader())
    with lab.timed("memory: commit, one at a time", 200, "pysyncobj"):
        for _ in range(200):
            records.append(bytes(100), sync=True, timeout=60)
    with lab.timed("memory: commit, 100 at a time", n, "pysyncobj"):
        for batch in batches(n, 100):
            records.extend([bytes(100)] * len(batch), sync=True, timeout=60)


@row(10_000, 100_000)
def blackbox(lab: Lab, n: int) -> None:
    from unisono._base.log_events import LogEvent
    from unisono.blackbox.recorder import Blackbox

    recorder = Blackbox(1)
    recorder.open()
    with lab.timed("record a text", n):
        for _ in range(n):
            recorder.log(6, "main", "a line of forty characters, more or less")
    with lab.timed("record an event", n):
        for i in range(n):
            recorder.on_log(LogEvent.TIMER_LATE, i, i)
    recorder.close()
    with local_ring(lab) as nodes:
        with blocking.connect(nodes[0]) as node, node.group("g") as group:
            for _ in range(n // 10):
                group.commit(b"x")
                group.next()
        request = BIN / "unisono", "blackbox", "--instance", nodes[0]
        with lab.timed("blackbox --request"):
            lines = lab.run(*request, "--request").count(b"\n")
        (dump,), (twin,) = ([*nodes[0].rglob(f"blackbox-*.{each}")] for each in ("dump", "qb"))
        lab.pids.clear()
        with lab.timed("print a dump, per line", lines):
            lab.run(BIN / "unisono", "blackbox", dump)
        with lab.timed("print a dump, per line", lines, "libqb"):
            subprocess.run(["/usr/sbin/qb-blackbox", twin], check=False, capture_output=True)
