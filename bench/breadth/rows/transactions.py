"""Transactions across objects, beside Redis's WATCH and MULTI, and PostgreSQL."""

import asyncio
import statistics
import time
from collections.abc import Awaitable, Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import AsyncExitStack, suppress
from functools import partial

import unisono
from bench.breadth.data import VALUE, batches, key
from bench.breadth.lab import PATIENT, Lab, row
from unisono import blocking

CALLS = 200
TRIES_MAX = 10_000
READ = "SELECT sold FROM stock WHERE id = 1"
WRITE = "UPDATE stock SET sold = %s WHERE id = 1"


@row(100, 1000)
def transactions(lab: Lab, n: int) -> None:
    """Small transactions, and ones that write `n` keys to two Dicts."""
    tables, jobs = [lab.open("a"), lab.open("b")], lab.open("q", "Queue")

    def transfer(tx):
        for table, amount in zip(tables, (-1, 1), strict=True):
            tx.set(table, "balance", tx.get(table, "balance", 0) + amount)

    def transfer_in_redis(pipeline):
        balances = [int(pipeline.get(name) or 0) for name in "ab"]
        pipeline.multi()
        pipeline.set("a", balances[0] - 1).set("b", balances[1] + 1)

    with lab.timed("read and write two keys", CALLS):
        for _ in range(CALLS):
            lab.store.transact(transfer)
    assert tables[1].get("balance") == CALLS
    with lab.timed("set a key and put a job", CALLS):
        for i in range(CALLS):
            with lab.store.transaction() as tx:
                tx.set(tables[0], key(i), VALUE)
                tx.put(jobs, VALUE)
    with lab.timed("write to two Dicts, per key", 10_000):
        for batch in batches(10_000, n):
            with lab.store.transaction() as tx:
                for i in batch:
                    tx.set(tables[i % 2], key(i), VALUE)
        lab.settle()
    for system, client in lab.redises:
        with lab.timed("read and write two keys", CALLS, system):
            for _ in range(CALLS):
                client.transaction(transfer_in_redis, "a", "b")
        with lab.timed("set a key and put a job", CALLS, system):
            for i in range(CALLS):
                client.pipeline().set(key(i), VALUE).rpush("q", VALUE).execute()
        with lab.timed("write to two Dicts, per key", 10_000, system):
            for batch in batches(10_000, n):
                pipeline = client.pipeline()
                for i in batch:
                    pipeline.set(key(i), VALUE)
                pipeline.execute()


async def contend(
    lab: Lab, system: str, client: str, callers: Sequence[Callable[[], Awaitable[object]]]
) -> None:
    """Have the callers commit `CALLS` transactions between them."""
    waits, tickets = [], iter(range(CALLS))

    async def work(call):
        for _ in tickets:
            start = time.perf_counter()
            await call()
            waits.append(time.perf_counter() - start)

    with lab.timed(f"commit, {client}", CALLS, system):
        await asyncio.gather(*map(work, callers))
    lab.note(f"median wait, {client}", system, wall=statistics.median(waits))
    lab.note(f"longest wait, {client}", system, wall=max(waits))


@row(3, 30)
async def contended_transactions(lab: Lab, n: int) -> None:
    """Each of `n` connections reads one key and writes it back, from a task or from a thread."""
    threads = lab.enter_context(ThreadPoolExecutor(n))

    def in_thread(*call):
        return partial(asyncio.get_running_loop().run_in_executor, threads, *call)

    async def sell(stock, tx):
        tx.set(stock, "sold", await tx.get(stock, "sold", 0) + 1)

    def sell_blocking(stock, tx):
        tx.set(stock, "sold", tx.get(stock, "sold", 0) + 1)

    async with AsyncExitStack() as stack:
        callers = [
            partial(each.transact, partial(sell, await each.open("stock", unisono.Dict)))
            for each in await lab.connect(stack, n)
        ]
        await contend(lab, "unisono", "asyncio", callers)
    async with AsyncExitStack() as stack:
        callers = []
        for i in range(n):
            client = stack.enter_context(blocking.connect(lab.cluster.sockets[i % 3], **PATIENT))
            client.open("ready", blocking.Counter).add()
            stock = client.open("stock", blocking.Dict)
            callers.append(in_thread(client.transact, partial(sell_blocking, stock)))
        await contend(lab, "unisono", "blocking", callers)
        assert stock.get("sold") == 2 * CALLS
    if lab.postgres:
        await contend_in_postgres(lab, n, in_thread)


async def contend_in_postgres(lab: Lab, n: int, in_thread: Callable[..., object]) -> None:
    """Serializable transactions, which are repeated at once after a conflict."""
    import psycopg

    async def sell(connection):
        for _ in range(TRIES_MAX):
            with suppress(psycopg.errors.SerializationFailure):
                async with connection.transaction():
                    (sold,) = await (await connection.execute(READ)).fetchone()
                    await connection.execute(WRITE, [sold + 1])
                return

    def sell_blocking(connection):
        for _ in range(TRIES_MAX):
            with suppress(psycopg.errors.SerializationFailure):
                with connection.transaction():
                    (sold,) = connection.execute(READ).fetchone()
                    connection.execute(WRITE, [sold + 1])
                return

    database = lab.postgres
    database.run(
        "CREATE TABLE stock (id int PRIMARY KEY, sold int); INSERT INTO stock VALUES (1, 0)"
    )
    address = f"{database.address} options=--default_transaction_isolation=serializable"
    async with AsyncExitStack() as stack:
        connections = [
            await stack.enter_async_context(await psycopg.AsyncConnection.connect(address))
            for _ in range(n)
        ]
        await contend(lab, "postgres", "asyncio", [partial(sell, x) for x in connections])
    async with AsyncExitStack() as stack:
        connections = [stack.enter_context(psycopg.connect(address)) for _ in range(n)]
        await contend(
            lab, "postgres", "blocking", [in_thread(sell_blocking, x) for x in connections]
        )
    assert database.run(READ).fetchone() == (2 * CALLS,)
