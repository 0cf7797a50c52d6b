"""Transactions across objects, beside Redis's WATCH and MULTI."""

from bench.breadth.data import VALUE, batches, key
from bench.breadth.lab import Lab, row

CALLS = 200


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
