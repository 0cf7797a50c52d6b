"""Unisono is a high-availability cluster engine that is compatible with Corosync, with a replicated
store, fencing and supervision built on it.

Reads are current, and a lock protects the writes under it::

    async with unisono.connect() as cluster, cluster.lock("invoice") as lock:
        numbers = await lock.open("numbers", unisono.Dict[str, int])
        await numbers.set("invoice", await numbers.get("invoice", 0) + 1)

`connect` creates a client, and `embedded` runs a member in this process. `unisono.blocking` has the
same API without asyncio. The names are imported on first use.
"""  # noqa: D205  # the project's description does not fit on one line

import lazy_loader

__getattr__, __dir__, __all__ = lazy_loader.attach_stub(__name__, __file__)
