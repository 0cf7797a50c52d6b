"""Tests for the checkpoint service: error codes, scenarios and known OpenAIS defects."""

from copy import copy
from typing import Any

import pytest

from tests.ais.services.cluster import Client, ReplicaPair
from tests.support.cases import in_one_test
from unisono._base.errors import CsError
from unisono._base.ids import SECOND
from unisono.ais.limits import (
    AIS_GRACE_SECONDS,
    AIS_PARTS_MAX,
    AIS_SECTION_BYTES_MAX,
    AIS_SECTIONS_MAX,
)
from unisono.ais.services.ckpt import Section, generate_name_number
from unisono.ais.services.context import RequestError
from unisono.ais.wire.ckpt import (
    CheckpointAttributes,
    CreateSection,
    CreationFlag,
    DeleteSection,
    GetCheckpointStatus,
    Iterate,
    NextSection,
    OpenCheckpoint,
    Overwrite,
    Part,
    Put,
    Range,
    Read,
    SectionFilter,
    SectionName,
    SectionNames,
    SectionsChanged,
    SetActiveReplica,
    SetExpiration,
    SetRetention,
    Synchronize,
    TrackSections,
    Write,
)
from unisono.ais.wire.messages import encode_message
from unisono.ais.wire.objects import ALL_RIGHTS, END, EVERYBODY, Close, Done, Entry, Kind, Unlink

READ, WRITE, BOTH, ALL = 1, 2, 3, 7
ATTRIBUTES = CheckpointAttributes(CreationFlag.ALL_REPLICAS, 500, 3 * SECOND, 5, 100, 10)
SINGLE = ATTRIBUTES._replace(sections_max=1, size=100)
LOCATED = ATTRIBUTES._replace(update=CreationFlag.ACTIVE_REPLICA | CreationFlag.COLLOCATED)


def create(client: Client, attributes: CheckpointAttributes = ATTRIBUTES, **more: Any) -> int:
    return client.open(OpenCheckpoint(b"x", ALL, attributes, **more))


def data(client: Client, handle: int, section: bytes = b"s") -> Any:
    response = client.ask(Read(handle, (Range(section),)))
    return response if isinstance(response, CsError) else response.data[0]


@in_one_test(
    ("request_", "code"),
    [
        (OpenCheckpoint(b"x", 0), CsError.BAD_FLAGS),
        (OpenCheckpoint(b"x", 8 | READ), CsError.BAD_FLAGS),
        (OpenCheckpoint(b"x", READ), CsError.NOT_EXIST),
        (OpenCheckpoint(b"x", ALL), CsError.INVALID_PARAM),
        (OpenCheckpoint(b"x", READ, ATTRIBUTES), CsError.INVALID_PARAM),
        (OpenCheckpoint(b"x", ALL, ATTRIBUTES, timeout=0), CsError.TIMEOUT),
        (OpenCheckpoint(b"x", ALL, ATTRIBUTES._replace(size=501)), CsError.INVALID_PARAM),
        (OpenCheckpoint(b"x", ALL, ATTRIBUTES._replace(update=0)), CsError.INVALID_PARAM),
        (OpenCheckpoint(b"x", ALL, ATTRIBUTES._replace(update=3)), CsError.INVALID_PARAM),
        (OpenCheckpoint(b"x", ALL, ATTRIBUTES._replace(update=17)), CsError.INVALID_PARAM),
        (OpenCheckpoint(b"x", ALL, ATTRIBUTES._replace(retention=-1)), CsError.INVALID_PARAM),
        (OpenCheckpoint(b"x", ALL, ATTRIBUTES._replace(sections_max=0)), CsError.INVALID_PARAM),
        (
            OpenCheckpoint(b"x", ALL, ATTRIBUTES._replace(sections_max=AIS_SECTIONS_MAX + 1)),
            CsError.INVALID_PARAM,
        ),
        (
            OpenCheckpoint(
                b"x", ALL, ATTRIBUTES._replace(section_bytes_max=AIS_SECTION_BYTES_MAX + 1)
            ),
            CsError.INVALID_PARAM,
        ),
        (Unlink(Kind.CHECKPOINT, b"x"), CsError.NOT_EXIST),
        (Close(1), CsError.BAD_HANDLE),
        (GetCheckpointStatus(1), CsError.BAD_HANDLE),
        (b"", CsError.INVALID_PARAM),
        (b"\xff\xff", CsError.INVALID_PARAM),
        (Done(), CsError.INVALID_PARAM),
    ],
)
def test_invalid_checkpoint_requests_return_error_codes(
    cluster: ReplicaPair, request_: Any, code: CsError
) -> None:
    assert cluster.connect().ask(request_) == code


def test_invalid_section_requests_return_error_codes(cluster: ReplicaPair) -> None:
    client = cluster.connect()
    handle = create(client)
    client.ask(CreateSection(handle, b"s", END, b"abc"))
    for request, code in (
        (CreateSection(handle, b"s"), CsError.EXIST),
        (CreateSection(handle, b"x" * 11), CsError.INVALID_PARAM),
        (CreateSection(handle, b"x", END, bytes(101)), CsError.INVALID_PARAM),
        (CreateSection(handle, b"x", cluster.now), CsError.INVALID_PARAM),
        (DeleteSection(handle, b"x"), CsError.NOT_EXIST),
        (SetExpiration(handle, b"x", END), CsError.NOT_EXIST),
        (Write(handle, ()), CsError.INVALID_PARAM),
        (Write(handle, (Part(b"s", 0, b"a"),) * (AIS_PARTS_MAX + 1)), CsError.INVALID_PARAM),
        (Read(handle, (Range(b"s"),) * (AIS_PARTS_MAX + 1)), CsError.INVALID_PARAM),
        (Write(handle, (Part(b"x", 0, b"a"),)), CsError.NOT_EXIST),
        (Write(handle, (Part(b"s", 0, b""),)), CsError.INVALID_PARAM),
        (Overwrite(handle, b"x", b"a"), CsError.NOT_EXIST),
        (Overwrite(handle, b"s", bytes(101)), CsError.INVALID_PARAM),
        (Read(handle, (Range(b"x"),)), CsError.NOT_EXIST),
        (Read(handle, (Range(b"s", 4),)), CsError.INVALID_PARAM),
        (Read(handle, (Range(b"s", -1),)), CsError.INVALID_PARAM),
        (SetActiveReplica(handle), CsError.BAD_OPERATION),
        (Synchronize(handle), CsError.BAD_OPERATION),
        (SetRetention(handle, -1), CsError.INVALID_PARAM),
    ):
        assert client.ask(request) == code, request
    for _ in range(4):
        client.ask(CreateSection(handle, b""))
    assert client.ask(CreateSection(handle, b"x")) == CsError.NO_SPACE
    client.ask(Unlink(Kind.CHECKPOINT, b"x"))
    assert client.ask(SetRetention(handle, 1)) == CsError.BAD_OPERATION


def test_full_checkpoint_rejects_growth(cluster: ReplicaPair) -> None:
    client = cluster.connect()
    handle = create(client, ATTRIBUTES._replace(size=5))
    client.ask(CreateSection(handle, b"s", END, b"abc"))
    assert client.ask(CreateSection(handle, b"t", END, b"def")) == CsError.NO_SPACE
    assert client.ask(Write(handle, (Part(b"s", 5, b"x"),))) == CsError.NO_RESOURCES
    assert client.ask(Overwrite(handle, b"s", b"123456")) == CsError.NO_RESOURCES
    status = client.ask(GetCheckpointStatus(handle))
    assert (status.sections, status.memory_used) == (1, 3)


# -- Numbered scenarios ----------------------------------------------------------------------------


def test_ckpt_1_write_is_visible_on_other_nodes(cluster: ReplicaPair) -> None:
    one, two = cluster.connect(1), cluster.connect(2)
    handle, other = create(one), two.open(OpenCheckpoint(b"x", READ))
    for number in range(5):
        one.ask(CreateSection(handle, b"%d" % number))
    one.ask(Write(handle, tuple(Part(b"%d" % number, 1, b"new") for number in range(5))))
    assert [data(two, other, b"%d" % number) for number in range(5)] == [b"\0new"] * 5


def test_ckpt_2_unnamed_section_cannot_be_created_or_deleted(cluster: ReplicaPair) -> None:
    client = cluster.connect()
    handle = create(client, SINGLE)
    assert client.ask(CreateSection(handle, b"s")) == CsError.EXIST
    assert client.ask(DeleteSection(handle, b"")) == CsError.INVALID_PARAM
    assert client.ask(SetExpiration(handle, b"", END)) == CsError.INVALID_PARAM
    assert client.ask(Overwrite(handle, b"", b"data")) == Done()


def test_d_ckpt_7_ckpt_3_section_expiry_survives_state_transfer(
    cluster: ReplicaPair,
) -> None:
    client = cluster.connect()
    handle = create(client)
    client.ask(CreateSection(handle, b"s", cluster.now + 2 * SECOND, b"abc"))
    cluster.wait(1)
    cluster.join()
    cluster.wait(0.9)
    assert data(client, handle) == b"abc"
    cluster.wait(0.1)
    assert data(client, handle) == CsError.NOT_EXIST


def test_d_ckpt_7_ckpt_4_retention_starts_when_last_node_dies(
    cluster: ReplicaPair,
) -> None:
    create(cluster.connect(2))
    client = cluster.connect(1)
    cluster.lose(2)
    cluster.wait(AIS_GRACE_SECONDS + 2.9)
    client.ask(Close(client.open(OpenCheckpoint(b"x", READ))))
    cluster.join()
    cluster.wait(3)
    assert client.ask(OpenCheckpoint(b"x", READ)) == CsError.NOT_EXIST


def test_ckpt_5_reopening_cancels_retention(cluster: ReplicaPair) -> None:
    one, two = cluster.connect(1), cluster.connect(2)
    one.ask(Close(create(one)))
    cluster.wait(2)
    handle = two.open(OpenCheckpoint(b"x", BOTH))
    cluster.wait(3)
    assert two.ask(GetCheckpointStatus(handle)).sections == 0
    assert two.ask(SetRetention(handle, END)) == Done()
    two.exit()
    cluster.wait(10**6)
    one.open(OpenCheckpoint(b"x", READ))


def test_other_users_need_manage_to_set_retention(cluster: ReplicaPair) -> None:
    writers = Entry(ALL_RIGHTS, is_owner=True), Entry(7, everybody=True)
    ann, bob = cluster.connect(), cluster.connect(uid=1002)
    create(ann, policy=writers)
    handle = bob.open(OpenCheckpoint(b"x", BOTH, expect=EVERYBODY))
    assert bob.ask(SetRetention(handle, 0)) == CsError.ACCESS
    assert bob.ask(CreateSection(handle, b"s")) == SectionName(b"s")


def test_ckpt_6_handles_survive_unlink(cluster: ReplicaPair) -> None:
    one, two = cluster.connect(1), cluster.connect(2)
    old = create(one, SINGLE)
    two.ask(Unlink(Kind.CHECKPOINT, b"x"))
    assert two.ask(OpenCheckpoint(b"x", READ)) == CsError.NOT_EXIST
    new = create(two, SINGLE)
    one.ask(Overwrite(old, b"", b"old"))
    assert (data(one, old, b""), data(two, new, b"")) == (b"old", b"")
    one.ask(Close(old))
    assert len(cluster.states[0].collections[Kind.CHECKPOINT].objects) == 1


def test_d_ckpt_5_ckpt_7_attributes_must_match_except_retention(
    cluster: ReplicaPair,
) -> None:
    client = cluster.connect()
    create(client)
    for change in (
        {"update": CreationFlag.ACTIVE_REPLICA},
        {"size": 499},
        {"sections_max": 6},
        {"section_bytes_max": 101},
        {"section_name_bytes_max": 9},
    ):
        request = OpenCheckpoint(b"x", ALL, ATTRIBUTES._replace(**change))
        assert client.ask(request) == CsError.EXIST
    create(client, ATTRIBUTES._replace(retention=0))


def test_d_ckpt_4_ckpt_8_open_flags_are_enforced(
    cluster: ReplicaPair,
) -> None:
    client, other = cluster.connect(), cluster.connect()
    writer = create(client)
    client.ask(CreateSection(writer, b"s"))
    handle = client.open(OpenCheckpoint(b"x", READ))
    for request in (
        Write(handle, (Part(b"s", 0, b"a"),)),
        Overwrite(handle, b"s", b"a"),
        CreateSection(handle, b"t"),
        DeleteSection(handle, b"s"),
        SetExpiration(handle, b"s", END),
        Synchronize(handle),
        SetActiveReplica(handle),
        SetRetention(handle, 1),
    ):
        assert client.ask(request) == CsError.ACCESS
        assert other.ask(request._replace(handle=writer)) == CsError.BAD_HANDLE
    only_writes = client.open(OpenCheckpoint(b"x", WRITE))
    assert data(client, only_writes) == CsError.ACCESS
    assert client.ask(Iterate(only_writes)) == CsError.ACCESS


def test_d_ckpt_6_ckpt_9_active_replica_is_known_on_all_nodes(cluster: ReplicaPair) -> None:
    one, two = cluster.connect(1), cluster.connect(2)
    handle, other = create(one, LOCATED), two.open(OpenCheckpoint(b"x", BOTH))
    assert two.ask(CreateSection(other, b"s")) == CsError.NOT_EXIST
    one.ask(SetActiveReplica(handle))
    two.ask(CreateSection(other, b"s", END, b"abc"))
    assert data(one, handle) == b"abc"
    assert two.ask(Synchronize(other)) == Done()
    assert two.ask(Synchronize(other, 0)) == CsError.TIMEOUT
    cluster.lose(1)
    assert data(two, other) == CsError.NOT_EXIST
    two.ask(SetActiveReplica(other))
    assert data(two, other) == b"abc"


def test_ckpt_10_write_is_atomic(cluster: ReplicaPair) -> None:
    client = cluster.connect()
    handle = create(client)
    client.ask(CreateSection(handle, b"s", END, b"abc"))
    parts = Part(b"s", 0, b"x"), Part(b"t", 0, b"x"), Part(b"s", 1, b"x")
    assert client.ask(Write(handle, parts)) == CsError.NOT_EXIST
    assert client.responses[client.sequence].part == 1
    assert data(client, handle) == b"abc"


def test_partial_write_updates_section_in_place(
    cluster: ReplicaPair,
) -> None:
    client = cluster.connect()
    handle = create(client)
    client.ask(CreateSection(handle, b"s", END, b"abc"))
    stored = set()
    for offset in (0, 1, 4):
        client.ask(Write(handle, (Part(b"s", offset, b"x"),)))
        (found,) = cluster.states[0].collections[Kind.CHECKPOINT].objects.values()
        stored.add(id(found.sections[b"s"].data))
    assert len(stored) == 1
    assert data(client, handle) == b"xxc\0x"


def test_d_ckpt_1_ckpt_11_write_beyond_section_is_rejected(cluster: ReplicaPair) -> None:
    client = cluster.connect()
    handle = create(client)
    client.ask(CreateSection(handle, b"s"))
    assert client.ask(Write(handle, (Part(b"s", 98, b"ab"),))) == Done(1)
    for offset in (99, 1 << 40, END, -1, -END):
        expected = CsError.INVALID_PARAM if offset < 0 else CsError.NO_RESOURCES
        assert client.ask(Write(handle, (Part(b"s", offset, b"ab"),))) == expected
    assert data(client, handle) == bytes(98) + b"ab"


def test_ckpt_12_state_transfer_during_writes_loses_nothing(
    cluster: ReplicaPair,
) -> None:
    client = cluster.connect(2)
    handle = create(client, CheckpointAttributes(1, 10_000, 0, 1_000, 10, 10))
    for number in range(100):
        client.ask(CreateSection(handle, b"%d" % number, END, b"old"))
        if number % 30 == 0:
            cluster.join()
    names = client.ask(Iterate(handle)).sections
    assert len(names) == 100


def test_d_ckpt_3_ckpt_13_iteration_skips_deleted_sections(cluster: ReplicaPair) -> None:
    client = cluster.connect()
    handle = create(client)
    for number in range(5):
        client.ask(
            CreateSection(handle, b"%d" % number, END if number % 2 else cluster.now + SECOND)
        )
    left = client.ask(Iterate(handle)).sections
    client.ask(DeleteSection(handle, b"0"))
    client.ask(DeleteSection(handle, b"3"))
    client.ask(CreateSection(handle, b"9"))
    seen = []
    while not isinstance(status := client.ask(NextSection(handle, left)), CsError):
        seen.append(status.section)
        left = left[status.position + 1 :]
    assert status == CsError.NO_SECTIONS
    assert seen == [b"1", b"2", b"4"]
    for chosen, names in (
        (SectionFilter.FOREVER, (b"1", b"9")),
        (SectionFilter.EXPIRING_UNTIL, (b"2", b"4")),
        (SectionFilter.EXPIRING_FROM, (b"1", b"2", b"4", b"9")),
        (SectionFilter.CORRUPTED, ()),
    ):
        assert client.ask(Iterate(handle, chosen, cluster.now + SECOND)) == SectionNames(names)


def test_d_ckpt_2_closed_handle_is_rejected_by_every_request(cluster: ReplicaPair) -> None:
    client = cluster.connect()
    handle = create(client)
    client.ask(Close(handle))
    for request in (
        Close(handle),
        GetCheckpointStatus(handle),
        Iterate(handle),
        NextSection(handle, (b"s",)),
        Read(handle, ()),
        CreateSection(handle, b"s"),
        DeleteSection(handle, b"s"),
        Write(handle, ()),
        TrackSections(handle, True),
    ):
        assert client.ask(request) == CsError.BAD_HANDLE


def test_d_ckpt_8_d_ckpt_11_old_deadline_does_not_affect_reused_name(
    cluster: ReplicaPair,
) -> None:
    client = cluster.connect()
    client.ask(Close(create(client)))
    cluster.wait(2)
    client.ask(Unlink(Kind.CHECKPOINT, b"x"))
    client.ask(Close(create(client)))
    cluster.wait(2)
    client.open(OpenCheckpoint(b"x", READ))


def test_d_ckpt_9_names_are_compared_in_full(cluster: ReplicaPair) -> None:
    client = cluster.connect()
    for name in (b"ckpt", b"ckpt2", b"ckp", b"CKPT", b"x" * 255, b"x" * 256):
        client.open(OpenCheckpoint(name, ALL, SINGLE))
    assert len(cluster.states[0].collections[Kind.CHECKPOINT].names) == 6


def test_d_ckpt_10_section_count_survives_state_transfer(
    cluster: ReplicaPair,
) -> None:
    client = cluster.connect()
    handle = create(client, SINGLE)
    before = client.ask(GetCheckpointStatus(handle))
    cluster.join()
    assert client.ask(GetCheckpointStatus(handle)) == before
    assert before.sections == 1


def test_d_ckpt_12_read_starts_at_offset(cluster: ReplicaPair) -> None:
    client = cluster.connect()
    handle = create(client, SINGLE)
    client.ask(Overwrite(handle, b"", b"abcdef"))
    response = client.ask(Read(handle, (Range(b"", 2, 3), Range(b"", 6), Range(b"", 0, 0))))
    assert response.data == (b"cde", b"", b"")


def test_section_expiration_can_be_changed(cluster: ReplicaPair) -> None:
    client = cluster.connect()
    handle = create(client)
    client.ask(CreateSection(handle, b"s", cluster.now + SECOND))
    client.ask(SetExpiration(handle, b"s", cluster.now + 3 * SECOND))
    cluster.wait(2)
    assert data(client, handle) == b""
    client.ask(SetExpiration(handle, b"s", cluster.now))
    assert data(client, handle) == CsError.NOT_EXIST


def test_section_names_are_generated(cluster: ReplicaPair) -> None:
    client = cluster.connect()
    handle = create(client)
    client.ask(CreateSection(handle, b"1"))
    assert client.ask(CreateSection(handle, b"")) == SectionName(b"2")
    client.ask(DeleteSection(handle, b"2"))
    client.ask(CreateSection(handle, b"3"))
    assert client.ask(CreateSection(handle, b"")) == SectionName(
        b"4"
    )  # the search does not restart
    short = create_named(client, b"z", ATTRIBUTES._replace(section_name_bytes_max=1))
    for number in (*range(1, 10), 1, 2):
        assert client.ask(CreateSection(short, b"")) == SectionName(b"%d" % number)
        client.ask(DeleteSection(short, b"%d" % number))
    nameless = create_named(client, b"y", ATTRIBUTES._replace(section_name_bytes_max=0))
    assert client.ask(CreateSection(nameless, b"")) == CsError.INVALID_PARAM


def test_name_generation_gives_up_when_names_are_scarce(
    cluster: ReplicaPair,
) -> None:
    client = cluster.connect()
    create(client, ATTRIBUTES._replace(section_name_bytes_max=4))
    found = copy(cluster.states[0].collections[Kind.CHECKPOINT].names[b"x"])
    section = Section(b"", END, 0, b"")
    found.sections = {b"%d" % number: section for number in range(1, 5_000)}
    assert generate_name_number(found) == 5_000
    found.sections = {b"%d" % number: section for number in range(1, 9_999)}
    with pytest.raises(RequestError, match="cannot generate"):
        generate_name_number(found)


def create_named(client: Client, name: bytes, attributes: CheckpointAttributes) -> int:
    return client.open(OpenCheckpoint(name, ALL, attributes))


def test_tracker_is_notified_of_section_changes(cluster: ReplicaPair) -> None:
    one, two = cluster.connect(), cluster.connect()
    handle, other = create(one), two.open(OpenCheckpoint(b"x", READ))
    two.ask(TrackSections(other, True))
    one.ask(CreateSection(handle, b"s", cluster.now + SECOND))
    one.ask(Overwrite(handle, b"s", b"new"))
    cluster.wait(1)
    assert two.take_notifications() == [SectionsChanged(other, (b"s",))] * 3
    names = [b"%d" % number for number in range(2)]
    for name in names:
        one.ask(CreateSection(handle, name, cluster.now + SECOND))
    two.take_notifications()
    cluster.wait(1)
    assert two.take_notifications() == [
        SectionsChanged(other, tuple(names))
    ]  # one notification for all
    two.ask(TrackSections(other, False))
    one.ask(CreateSection(handle, b"s"))
    assert two.take_notifications() == []


def test_put_is_refused_below_level_6_as_an_older_daemon_refuses_it() -> None:
    cluster = ReplicaPair()
    client = cluster.connect()
    request = encode_message(Put(create(client), b"s", END, b""))
    (state, *_) = cluster.states
    state.level = 5
    reason = b"unknown message type 'dc00' in a message of %d bytes" % len(request)
    assert state.dry_run(client.ident, request) == (CsError.INVALID_PARAM, reason, 0, b"")
