"""The shared state of a web service. Every other module in this directory uses it unchanged.

UNISONO_URL names the store. To try the service, run `unisono member`, and set the variable to
`unix:`. See docs/tutorial/web-service.md.
"""

import os
import time

from unisono import blocking
from unisono.blocking import Counter

cluster = blocking.connect()
visits = cluster.open("visits", Counter)


def visit(seconds: float = 0) -> dict[str, int]:
    """Count a visit, and then block for a while, like a slow handler."""
    number = visits.add()
    time.sleep(min(seconds, 10))
    return {"visit": number, "worker": os.getpid()}
