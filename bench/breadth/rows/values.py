"""Large and structured values."""

import os

from bench.breadth.data import key
from bench.breadth.lab import Lab, row
from unisono import blocking


@row(100_000, 1_000_000)
async def large_values(lab: Lab, n: int) -> None:
    table, data, count = lab.open("d"), os.urandom(n), min(300, 60_000_000 // n)
    with lab.timed("set, per MB", count * n / 1e6):
        for i in range(count):
            table.set(key(i % 20), data)
        lab.settle()
    lab.wait_until_idle()
    with lab.timed("get, per MB", count * n / 1e6):
        for i in range(count):
            assert len(table.get(key(i % 20))) == n
    for system, client in lab.redises:
        with lab.timed("set, per MB", count * n / 1e6, system):
            for i in range(count):
                client.set(key(i % 20), data)
                client.wait(1 if system == "redis" else 0, 0)
        with lab.timed("get, per MB", count * n / 1e6, system):
            for i in range(count):
                client.get(key(i % 20))
    if lab.etcd:
        async with lab.etcd.connect() as client:
            with lab.timed("set, per MB", count * n / 1e6, "etcd"):
                for i in range(count):
                    await client.put(key(i % 20).encode(), data)
            with lab.timed("get, per MB", count * n / 1e6, "etcd"):
                for i in range(count):
                    await client.get(key(i % 20).encode())


@row(100, 1000)
def structured_values(lab: Lab, n: int) -> None:
    """Values that are lists of `n` records. Redis gets them from pickle or pydantic."""
    import dataclasses
    import datetime
    import pickle

    import pydantic

    record = dataclasses.make_dataclass(
        "Item", [("id", int), ("name", str), ("price", float), ("tags", list[str])]
    )
    plain = [{"id": i, "name": f"item {i}", "price": i / 4, "tags": ["a", "b"]} for i in range(n)]
    dated = [each | {"at": datetime.datetime(2020, 1, 1, tzinfo=datetime.UTC)} for each in plain]
    shapes = [
        ("dicts", blocking.Dict, plain),
        ("dicts with a datetime", blocking.Dict, dated),
        ("a dict by ID", blocking.Dict, {i: i / 4 for i in range(n)}),
        ("a dict by name", blocking.Dict, {f"user {i}": i / 4 for i in range(n)}),
        ("dataclasses", blocking.Dict[str, list[record]], [record(**each) for each in plain]),
    ]
    model = pydantic.create_model("Model", id=int, name=str, price=float, tags=list[str])
    shapes.append(
        ("pydantic models", blocking.Dict[str, list[model]], [model(**each) for each in plain])
    )
    for shape, kind, value in shapes:
        table, dump, load = lab.store.open(shape, kind), pickle.dumps, pickle.loads
        if shape.endswith(("dataclasses", "models")):
            codec = pydantic.TypeAdapter(list[type(value[0])])
            dump, load = codec.dump_json, codec.validate_json
        with lab.timed(f"set of {shape}, per record", 30 * n):
            for _ in range(30):
                table.set("k", value)
        with lab.timed(f"get of {shape}, per record", 30 * n):
            for _ in range(30):
                table.get("k")
        for system, client in lab.redises:
            with lab.timed(f"set of {shape}, per record", 30 * n, system):
                for _ in range(30):
                    client.set("k", dump(value))
            with lab.timed(f"get of {shape}, per record", 30 * n, system):
                for _ in range(30):
                    load(client.get("k"))
