"""Tests for the visibility and pagination of object listings."""

from tests.ais.services.cluster import Client, ReplicaPair
from unisono.ais.limits import AIS_ENTRY_NAMES_BYTES_MAX, AIS_LIST_PAGE_SIZE, AIS_POLICY_ENTRIES_MAX
from unisono.ais.wire.evt import OpenChannel
from unisono.ais.wire.msg import CreateGroup
from unisono.ais.wire.objects import ALL_RIGHTS, Entry, Kind, ListObjects, Right

OWNER = Entry(ALL_RIGHTS, is_owner=True)


def test_listing_requires_status_permission(
    cluster: ReplicaPair,
) -> None:
    ann, bob, root = cluster.connect(1, 1001), cluster.connect(2, 1002), cluster.connect(1, 0)
    ann.open(OpenChannel(b"a", 7, (OWNER, Entry(Right.STATUS, uid=1002))))
    ann.open(OpenChannel(b"b", 7))
    bob.open(OpenChannel(b"c", 7))

    def names(client: Client, request: ListObjects) -> list[bytes]:
        return [item.name for item in client.ask(request).objects]

    wanted = ListObjects(Kind.CHANNEL)
    assert names(ann, wanted) == [b"a", b"b"]
    assert names(bob, wanted) == [b"a", b"c"]
    assert names(root, wanted) == []
    assert names(bob, wanted._replace(as_admin=True)) == [b"a", b"c"]
    assert names(root, wanted._replace(as_admin=True)) == [b"a", b"b", b"c"]
    assert cluster.audit[-1].operation == b"list as admin"
    assert names(ann, ListObjects(Kind.QUEUE)) == []


def test_listing_with_long_policies_is_paginated(cluster: ReplicaPair) -> None:
    ann = cluster.connect()
    long = Entry(Right.OPEN, label=bytes(AIS_ENTRY_NAMES_BYTES_MAX))
    for number in range(10, 40):
        policy = (OWNER, *[long] * (AIS_POLICY_ENTRIES_MAX - 1))
        ann.open(OpenChannel(b"%d" % number, 7, policy))
    parts, last = [], 0
    while last or not parts:
        found = ann.ask(ListObjects(Kind.CHANNEL, last))
        parts.append([item.name for item in found.objects])
        last = found.last
    assert [name for part in parts for name in part] == [b"%d" % n for n in range(10, 40)]
    assert len(parts) > 1


def test_listing_examines_one_page_of_objects(cluster: ReplicaPair) -> None:
    ann, bob = cluster.connect(1, 1001), cluster.connect(1, 1002)
    for number in range(AIS_LIST_PAGE_SIZE):
        ann.ask(CreateGroup(b"%04d" % number))
    bob.ask(CreateGroup(b"x"))
    first = bob.ask(ListObjects(Kind.GROUP))
    assert first.objects == ()
    response = bob.responses[bob.sequence].body
    assert b"%04d" % (AIS_LIST_PAGE_SIZE - 1) not in response  # names must not leak
    (found,), last = bob.ask(ListObjects(Kind.GROUP, first.last))
    assert (found.name, last) == (b"x", 0)
