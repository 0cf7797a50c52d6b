"""Send tasks as Airflow does: each from a new child of a process that has imported Celery.

The arguments are the number of rounds and the URLs. It prints a line with the CPU seconds of all
rounds for each URL, and then one for each with the client imported beforehand.
"""

import os
import sys
import time
from importlib import import_module

from celery import Celery

from bench.pairs import alternate


def send(url: str, *, is_imported: bool) -> float:
    app = Celery(broker=url, backend=url)
    is_ours = url.startswith("unisono:")
    app.conf.broker_transport = "unisono.contrib.celery:Transport" if is_ours else None
    if is_imported:
        import_module("unisono.contrib.celery" if is_ours else "redis.client")
    start = time.process_time()
    app.send_task("double", (1,))
    return time.process_time() - start


def send_from_child(url: str, is_imported: bool) -> str:
    reader, writer = os.pipe()
    if not os.fork():
        os.write(writer, b"%f" % send(url, is_imported=is_imported))
        os._exit(0)
    os.close(writer)
    with os.fdopen(reader) as output:
        if os.wait()[1]:
            sys.exit(f"cannot send to {url}")
        return output.read()


def main(rounds: str, *urls: str) -> None:
    cases = dict(enumerate((url, is_imported) for is_imported in (False, True) for url in urls))
    # The warm-up compiles the modules and declares the queue.
    for times in alternate(cases, lambda case: send_from_child(*case), int(rounds)).values():
        print(*times)


if __name__ == "__main__":
    main(*sys.argv[1:])
