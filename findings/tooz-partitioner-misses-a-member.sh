#!/usr/bin/env bash
# tooz 9.2.0, file driver: a partitioner never learns of a member that joins while the partitioner is being created.
#
# The constructor lists the members first and starts to watch the group afterwards, and the watch takes a new list as
# its starting point. A member that joins in between is in neither the first list nor any event. Both processes then
# claim some of the same objects, and `run_watchers` raises UnknownNode when that member leaves. The script delays the
# watch to choose the moment; services that start together can meet it by chance.
cd "$(dirname "$0")"
packages=(tooz==9.2.0)
. ./python.sh
observe <<'END'
import os

from tooz import coordination, hashring

first, second = (coordination.get_coordinator(f"file://{os.getcwd()}/state", name) for name in (b"a", b"b"))
first.start()
second.start()
rings = {}
watch = first.watch_join_group


def join_and_watch(*arguments):
    rings["b"] = second.join_partitioned_group(b"workers")
    watch(*arguments)


first.watch_join_group = join_and_watch
rings["a"] = first.join_partitioned_group(b"workers")
first.run_watchers()
second.run_watchers()
expect("members", sorted(first.get_members(b"workers").get()), [b"a", b"b"])
expect("ring of a", sorted(rings["a"].ring.nodes), [b"a"])
expect("ring of b", sorted(rings["b"].ring.nodes), [b"a", b"b"])
both = [number for number in range(100) if all(each.belongs_to_self(number) for each in rings.values())]
expect("some objects have two owners", bool(both), True)
second.stop()
try:
    first.run_watchers()
    outcome = "no error"
except hashring.UnknownNode:
    outcome = "UnknownNode"
expect("run_watchers after b has left", outcome, "UnknownNode")
first.stop()
END
