"""Send tasks as Airflow does: each from a new child of a process that has imported Celery.

The arguments are the number of rounds and the URLs. Each round prints a line of CPU seconds: one
figure for each URL, and then one for each with the client imported beforehand.
"""

import os
import sys
import time
from importlib import import_module

from celery import Celery


def send(url: str, *, is_imported: bool) -> float:
    app = Celery(broker=url, backend=url)
    is_ours = url.startswith("unisono:")
    app.conf.broker_transport = "unisono.contrib.celery:Transport" if is_ours else None
    if is_imported:
        import_module("unisono.contrib.celery" if is_ours else "redis.client")
    start = time.process_time()
    app.send_task("double", (1,))
    return time.process_time() - start


def main(rounds: str, *urls: str) -> None:
    for _ in range(int(rounds)):
        for is_imported in False, True:
            for url in urls:
                if not os.fork():
                    print(send(url, is_imported=is_imported), end=" ", flush=True)
                    os._exit(0)
                if os.wait()[1]:
                    sys.exit(f"cannot send to {url}")
        print(flush=True)


if __name__ == "__main__":
    main(*sys.argv[1:])
