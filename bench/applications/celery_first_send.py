"""Send one task to the URL in the first argument, and print the CPU seconds that it has taken.

Further arguments name modules to import beforehand, as Airflow does with Redis's client.
"""

import sys
import time
from importlib import import_module

from celery import Celery


def main(url: str, *preloaded: str) -> None:
    app = Celery(broker=url, backend=url)
    is_ours = url.startswith("unisono:")
    app.conf.broker_transport = "unisono.contrib.celery:Transport" if is_ours else None
    for name in preloaded:
        import_module(name)
    start = time.process_time()
    app.send_task("double", (1,))
    print(time.process_time() - start)


if __name__ == "__main__":
    main(*sys.argv[1:])
