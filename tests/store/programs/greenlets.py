"""A program that uses the blocking API under gevent: `greenlets.py WHEN-TO-PATCH URL|DIR`."""

import sys

import gevent
from gevent import monkey

when, address = sys.argv[1:]
if when == "before-import":
    monkey.patch_all()

import asyncio  # noqa: E402  # the order is what is being tested
import os  # noqa: E402  # as above

from unisono import blocking  # noqa: E402  # as above
from unisono.blocking import Counter  # noqa: E402  # as above

if address.startswith("unix:"):
    node = blocking.connect(address, timeout=50)
else:
    node = blocking.embedded("shop", data_dir=address, timeout=50)
if when == "after-import":
    monkey.patch_all()
node.__enter__()
visits = node.open(when, Counter)
if when == "after-fork" and (pid := os.fork()):
    sys.exit(os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1]))
if when in ("after-open", "after-fork"):
    monkey.patch_all()

adders = gevent.joinall([gevent.spawn(visits.add) for _ in range(20)], raise_error=True)
assert sorted(each.value for each in adders) == [*range(1, 21)]
assert asyncio._get_running_loop() is None

# Both parties only get through if one greenlet runs while the other is in a call.
gevent.joinall([gevent.spawn(node.barrier(when, 2).wait) for _ in range(2)], raise_error=True)

held = gevent.spawn(node.lock(when).acquire).get()
with gevent.Timeout(0.01, False):
    node.lock(when).acquire()
    sys.exit("acquired a lock that is held")
held.release()
with node.lock(when):  # the abandoned request does not hold it
    print(visits.get())
