"""A threaded server that runs the recipes as printed. It exchanges lines of JSON with `Users`."""

import json
import os
import sys
import time
from threading import Thread
from typing import Any

names: dict[str, Any] = {}


def send(*message: Any) -> None:
    os.write(1, f"{json.dumps(message)}\n".encode())


def answer(key: int, function: str, arguments: list[Any]) -> None:
    try:
        send("result", key, names[function](*arguments))
    except Exception as error:  # noqa: BLE001  # the users judge it
        send("error", key, repr(error))


def handle(task: str) -> None:
    time.sleep(0.05)
    send("jobs", task)
    if task == "poison":
        raise ValueError(task)


def run_forever(function: str, *arguments: Any) -> None:
    try:
        names[function](*arguments)
    finally:
        send("exit", function, repr(sys.exception()))


if __name__ == "__main__":
    exec(sys.argv[1], names)  # noqa: S102  # trusted input
    for job in ("work", handle), ("schedule", lambda tick: send("ticks", tick), 0.25):
        Thread(target=run_forever, args=job, daemon=True).start()
    for line in sys.stdin:
        Thread(target=answer, args=json.loads(line), daemon=True).start()
