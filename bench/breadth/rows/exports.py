"""Export and import of objects."""

from bench.breadth.data import VALUE, batches
from bench.breadth.lab import Lab, row


@row(10_000, 100_000)
def export(lab: Lab, n: int) -> None:
    table, jobs, file = lab.fill("data/d", n), lab.open("data/q", "Queue"), lab.dir / "export"
    for batch in batches(n // 10, 100):
        with lab.store.transaction() as tx:
            for _ in batch:
                tx.put(jobs, VALUE)
    items = n + jobs.count()
    with lab.timed("export, per key or job", items):
        lab.store.admin.export_objects(file, "data/", prefix=True)
    for name in "data/d", "data/q":
        lab.store.delete(name)
    lab.settle()
    with lab.timed("import, per key or job", items):
        lab.store.admin.import_objects(file)
        lab.settle()
    assert table.count() + jobs.count() == items
    if database := lab.postgres:
        database.create_items()
        database.fill(n)
        database.create_jobs()
        database.seed_jobs(n // 10)
        dump = lab.dir / "dump"
        with lab.timed("export, per key or job", items, "postgres"):
            lab.run(*database.command("pg_dump", "--format=custom", "--compress=0", "-f", dump))
        database.run("DROP TABLE items, jobs")
        with lab.timed("import, per key or job", items, "postgres"):
            lab.run(*database.command("pg_restore", dump))
