"""The shared state of a web service. Every other module in this directory uses it unchanged.

Without the SHOP_ variables, the service runs on a single node and keeps its data in memory. See
docs/how-to/web-services.md.
"""

import os
import time
from typing import Any

from unisono import blocking
from unisono.blocking import Counter

CLUSTER: dict[str, Any] = {
    "peers": os.environ.get("SHOP_PEERS", "").split(),
    "listen": os.environ.get("SHOP_LISTEN"),
    "key_file": os.environ.get("SHOP_KEY_FILE"),
    "data_dir": os.environ.get("SHOP_DATA_DIR"),
}

cluster = blocking.shared("shop", **CLUSTER)
visits = cluster.open("visits", Counter)


def visit(seconds: float = 0) -> dict[str, int]:
    """Count a visit, and then block for a while, like a slow handler."""
    number = visits.add()
    time.sleep(min(seconds, 10))
    return {"visit": number, "worker": os.getpid()}
