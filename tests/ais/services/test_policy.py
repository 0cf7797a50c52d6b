"""Tests for policies, namespaces and quotas."""

from typing import Any

import pytest

from tests.ais.services.cluster import ReplicaPair
from tests.support.cases import in_one_test
from unisono._base.errors import CsError
from unisono._base.limits import AIS_GROUPS_MAX
from unisono.ais.limits import AIS_ENTRY_NAMES_BYTES_MAX, AIS_POLICY_ENTRIES_MAX
from unisono.ais.services.policy import decide, may_create
from unisono.ais.wire.ckpt import CheckpointAttributes, OpenCheckpoint, Overwrite
from unisono.ais.wire.evt import Filter, FilterKind, OpenChannel, Publish, Subscribe
from unisono.ais.wire.lck import OpenResource
from unisono.ais.wire.messages import OperationType
from unisono.ais.wire.msg import (
    CreateGroup,
    GetQueueStatus,
    InsertQueue,
    OpenQueue,
    QueueAttributes,
    RemoveQueue,
    Send,
    TrackGroup,
)
from unisono.ais.wire.objects import (
    ALL_RIGHTS,
    EVERYBODY_RECEIVES,
    EVERYBODY_SENDS,
    LIMITS,
    SAME_CREDENTIALS,
    AccessDecision,
    CheckAccess,
    Closed,
    CredentialFlag,
    Entry,
    Kind,
    Limit,
    Namespace,
    Policy,
    Principal,
    Quota,
    Right,
    SetPolicy,
    Settings,
    Unlink,
    for_group,
)
from unisono.ais.wire.records import encode

ANN = Principal(1, 1001, 100)
BOB = Principal(1, 1002, 100)
ROOT = Principal(1, 0, 0)
NOT_BOB = Entry(2, uid=1002, denies=True), Entry(2, everybody=True)
ATTRIBUTES = CheckpointAttributes(1, 100, 0, 1, 100, 10)


@in_one_test(
    ("policy", "principal", "right", "expected"),
    [
        (SAME_CREDENTIALS, ANN, ALL_RIGHTS, True),
        (SAME_CREDENTIALS, ANN._replace(node=2, pid=7), ALL_RIGHTS, True),
        (SAME_CREDENTIALS, ANN._replace(gid=101), Right.READ, False),
        (SAME_CREDENTIALS, ANN._replace(realm=1), Right.READ, False),
        (SAME_CREDENTIALS, ANN._replace(flags=CredentialFlag.UNMAPPED), Right.READ, False),
        (SAME_CREDENTIALS, ANN._replace(flags=CredentialFlag.SQUASHED), Right.READ, False),
        (SAME_CREDENTIALS, ROOT, Right.READ, False),
        (SAME_CREDENTIALS, BOB, Right.READ, False),
        (EVERYBODY_RECEIVES, BOB, Right.RECEIVE, True),
        (EVERYBODY_RECEIVES, BOB, Right.SEND, False),
        (EVERYBODY_SENDS, BOB, Right.SEND, True),
        (EVERYBODY_SENDS, BOB, Right.SEND | Right.RECEIVE, False),
        (for_group(100), BOB, Right.WRITE, True),
        (for_group(100), BOB, Right.MANAGE, False),
        (for_group(7), BOB._replace(groups=(7,)), Right.READ, True),
        ((Entry(ALL_RIGHTS),), BOB, Right.READ, False),
        ((Entry(2, uid=1002, denies=True), Entry(2, everybody=True)), BOB, Right.READ, False),
        ((Entry(2, uid=1002, denies=True), Entry(2, everybody=True)), ROOT, Right.READ, True),
        ((Entry(2, uid=1002, gid=7),), BOB, Right.READ, False),
        ((Entry(2, uid=1002, realm=1),), BOB, Right.READ, False),
        ((Entry(2, uid=1002, realm=1),), BOB._replace(realm=1), Right.READ, True),
        ((Entry(2, uid=1002),), BOB._replace(user=b"bob"), Right.READ, False),
        ((Entry(2, user=b"bob"),), BOB._replace(user=b"bob", uid=5), Right.READ, True),
        (NOT_BOB, BOB._replace(user=b"bob", group=b"x"), Right.READ, False),
        (NOT_BOB, ANN._replace(user=b"ann", group=b"x"), Right.READ, True),
        ((Entry(2, node=3),), BOB, Right.READ, False),
        ((Entry(2, node=1),), BOB._replace(flags=CredentialFlag.SQUASHED), Right.READ, True),
        ((Entry(2, label=b"web"),), BOB._replace(label=b"web"), Right.READ, True),
        ((), ANN, Right.READ, False),
    ],
)
def test_first_matching_entry_decides(
    policy: Policy, principal: Principal, right: int, expected: bool
) -> None:
    decision = decide(principal, right, ANN, policy)
    assert decision.is_allowed is expected
    assert decision.reason


@in_one_test(
    ("principal", "name", "expected"),
    [
        (ANN, b"user/1001/x", True),
        (BOB, b"user/1001/x", False),
        (ROOT, b"user/1001/x", False),
        (ANN, b"user/10011", False),
        (ANN, b"user/", True),
        (ANN._replace(realm=2), b"user/1001/x", False),
        (ANN._replace(realm=2), b"user/1001@2/x", True),
        (ANN._replace(user=b"ann"), b"user/ann/x", True),
        (ROOT._replace(realm=2), b"system/x", False),
        (ANN, b"system/x", False),
        (ROOT, b"system/x", True),
        (ROOT._replace(flags=CredentialFlag.SQUASHED), b"system/x", False),
        (ANN, b"systemx", True),
        (ANN, b"team/x", False),
        (BOB, b"team/x", True),
        (ANN, b"team/open/x", True),
    ],
)
def test_longest_namespace_prefix_decides_creation(
    principal: Principal, name: bytes, expected: bool
) -> None:
    spaces = (
        Namespace(b"team/", (Entry(0, uid=1002),)),
        Namespace(b"team/open/", (Entry(0, everybody=True),)),
    )
    assert may_create(principal, name, spaces).is_allowed is expected


def opened(name: bytes = b"x", **more: Any) -> OpenCheckpoint:
    return OpenCheckpoint(name, 7, ATTRIBUTES, **more)


def test_foreign_object_access_is_denied_and_audited(
    cluster: ReplicaPair,
) -> None:
    ann, bob = cluster.connect(1), cluster.connect(2, uid=1002)
    ann.open(opened())
    assert bob.ask(opened()) == CsError.ACCESS
    assert bob.ask(OpenCheckpoint(b"x", 1)) == CsError.ACCESS
    assert bob.ask(Unlink(Kind.CHECKPOINT, b"x")) == CsError.ACCESS
    assert [(line.principal.uid, line.is_denied) for line in cluster.audit] == [
        (1001, False), (1002, True), (1002, True), (1002, True),
    ]  # fmt: skip


def test_hidden_object_looks_nonexistent() -> None:
    hidden = Namespace(b"h", (Entry(0, everybody=True),), is_hidden=True)
    cluster = ReplicaPair(Settings((hidden,)))
    ann, bob = cluster.connect(), cluster.connect(uid=1002)
    ann.open(opened(b"h1"))
    assert bob.ask(OpenCheckpoint(b"h1", 1)) == bob.ask(OpenCheckpoint(b"h2", 1))
    assert bob.responses[1].reason == bob.responses[2].reason.replace(b"h2", b"h1")
    cluster.check()


def test_hidden_objects_are_indistinguishable_in_every_request() -> None:
    hidden = Namespace(b"h", (Entry(0, uid=1001),), is_hidden=True)
    cluster = ReplicaPair(Settings((hidden,)))
    ann, bob = cluster.connect(), cluster.connect(uid=1002)
    queue = QueueAttributes((9,) * 4)
    for request in (
        opened(b"h1"), OpenChannel(b"h1", 7), OpenResource(b"h1", True), OpenQueue(b"h1", 1, queue),
    ):  # fmt: skip
        ann.open(request)
    ann.ask(CreateGroup(b"h3"))
    bob.ask(CreateGroup(b"his"))
    for code, question in (
        *((CsError.NOT_EXIST, question) for question in (
            OpenCheckpoint(b"h", 1), OpenChannel(b"h", 1), OpenResource(b"h"), OpenQueue(b"h"),
            GetQueueStatus(b"h"), *(Unlink(kind, b"h") for kind in Kind if kind != Kind.RESOURCE),
            *(CheckAccess(kind, b"h", bob.principal, 1) for kind in Kind), TrackGroup(b"h", 1),
            Send(b"h"), Send(b"h", reply_bytes_max=1),
            InsertQueue(b"his", b"h"), RemoveQueue(b"his", b"h"),
        )),
        *((CsError.ACCESS, question) for question in (
            opened(b"h"), OpenChannel(b"h", 7), OpenResource(b"h", True), OpenQueue(b"h", 1, queue),
            CreateGroup(b"h"),
        )),
    ):  # fmt: skip
        field = {Send: "destination", InsertQueue: "queue", RemoveQueue: "queue"}
        responses = set()
        for name in (b"h1", b"h2", b"h3"):
            bob.ask(question._replace(**{field.get(type(question), "name"): name}))
            response = bob.responses[bob.sequence]
            responses.add(response._replace(reason=response.reason.replace(name, b"")))
        assert {response.code for response in responses} == {code}, question
        assert len(responses) == 1, responses
    assert ann.ask(Send(b"h3")) == CsError.QUEUE_NOT_AVAILABLE
    cluster.check()


def test_narrowed_policy_closes_handles(cluster: ReplicaPair) -> None:
    ann, bob = cluster.connect(), cluster.connect(uid=1002)
    ann.open(opened(policy=(Entry(ALL_RIGHTS, everybody=True),)))
    handle = bob.open(opened(expect=(Entry(0, uid=1001),)))
    assert ann.ask(CheckAccess(Kind.CHECKPOINT, b"x", bob.principal, Right.READ)) == AccessDecision(
        True, b"entry 1 grants READ"
    )
    ann.ask(SetPolicy(Kind.CHECKPOINT, b"x", SAME_CREDENTIALS))
    (closed,) = bob.take_notifications()
    assert isinstance(closed, Closed)
    assert closed.handle == handle
    verdict = ann.ask(CheckAccess(Kind.CHECKPOINT, b"x", bob.principal, Right.READ))
    assert verdict == AccessDecision(False, b"no entry of the policy grants READ")


def test_root_as_admin_can_unlink_but_not_read(cluster: ReplicaPair) -> None:
    ann, root = cluster.connect(), cluster.connect(uid=0)
    ann.open(opened())
    assert root.ask(OpenCheckpoint(b"x", 1)) == CsError.ACCESS
    assert root.ask(Unlink(Kind.CHECKPOINT, b"x")) == CsError.ACCESS
    assert not isinstance(root.ask(Unlink(Kind.CHECKPOINT, b"x", as_admin=True)), CsError)
    assert [line.operation for line in cluster.audit][-2:] == [b"as admin", b"unlink"]
    assert ann.ask(Unlink(Kind.CHECKPOINT, b"x", as_admin=True)) == CsError.NOT_EXIST


def test_permissive_mode_only_audits_denials() -> None:
    cluster = ReplicaPair(Settings(is_permissive=True))
    ann, bob = cluster.connect(), cluster.connect(uid=1002)
    ann.open(opened())
    handle = bob.open(opened(expect=(Entry(0, uid=1001),)))
    assert cluster.audit[-1].is_denied
    cluster.order(OperationType.SETTINGS, encode(Settings(version=1)))
    assert [item.handle for item in bob.take_notifications()] == [handle]
    assert bob.ask(Overwrite(handle, b"", b"his")) == CsError.BAD_HANDLE
    ann.open(opened())
    cluster.check()


def test_quota_affects_only_its_user() -> None:
    limits = list(LIMITS)
    limits[Quota.OBJECTS] = Limit(2, 3)
    limits[Quota.BYTES] = Limit(500, 2000)
    cluster = ReplicaPair(Settings(limits=tuple(limits)))
    ann, bob = cluster.connect(), cluster.connect(uid=1002)
    big = ATTRIBUTES._replace(size=400, section_bytes_max=400)
    first = ann.open(opened(b"1"))
    assert ann.ask(OpenCheckpoint(b"2", 7, big)) == CsError.NO_RESOURCES
    ann.open(opened(b"2"))
    assert ann.ask(opened(b"3")) == CsError.NO_RESOURCES
    bob.open(opened(b"3"))
    assert bob.ask(opened(b"4")) == CsError.NO_RESOURCES
    ann.exit()
    assert first not in cluster.states[0].collections[Kind.CHECKPOINT].by_handle
    bob.open(opened(b"4"))
    bob.exit()
    root = cluster.connect(uid=0)
    for name in (b"1", b"2", b"3"):
        root.open(opened(name))
    cluster.check()


@pytest.mark.parametrize("name", [b"", b"x" * 257, b"a\0b"])
def test_invalid_name_is_rejected(cluster: ReplicaPair, name: bytes) -> None:
    assert cluster.connect().ask(opened(name)) == CsError.INVALID_PARAM


@pytest.mark.parametrize(
    "entries",
    [
        (Entry(Right.READ, uid=1),) * (AIS_POLICY_ENTRIES_MAX + 1),
        (Entry(Right.READ, label=bytes(AIS_ENTRY_NAMES_BYTES_MAX + 1)),),
    ],
    ids=["many", "long"],
)
def test_oversized_entry_lists_are_rejected_in_every_request(
    cluster: ReplicaPair, entries: Policy
) -> None:
    ann = cluster.connect()
    channel = ann.open(OpenChannel(b"x", 7))
    for request in (
        OpenChannel(b"y", 7, entries),
        OpenChannel(b"x", 7, expect=entries),
        SetPolicy(Kind.CHANNEL, b"x", entries),
        Publish(channel, (b"p",), audience=entries),
        Subscribe(channel, 1, (Filter(FilterKind.PASS_ALL),), entries),
        Send(b"x", expect=entries),
    ):
        assert ann.ask(request) == CsError.INVALID_PARAM, request


def test_access_check_with_too_many_groups_is_rejected(cluster: ReplicaPair) -> None:
    ann = cluster.connect()
    ann.open(opened(b"x"))
    principal = ann.principal._replace(groups=tuple(range(2 * AIS_GROUPS_MAX + 1)))
    assert (
        ann.ask(CheckAccess(Kind.CHECKPOINT, b"x", principal, Right.READ)) == CsError.INVALID_PARAM
    )


def test_deny_entry_matches_unresolved_group() -> None:
    policy = Entry(ALL_RIGHTS, group=b"guests", denies=True), Entry(ALL_RIGHTS, everybody=True)
    ann = ANN._replace(user=b"ann", group=b"staff", groups=(50, 51), group_names=(b"ops", b"adm"))
    assert decide(ann, Right.READ, ROOT, policy).is_allowed
    assert not decide(ann._replace(group_names=(b"ops",)), Right.READ, ROOT, policy).is_allowed
    assert decide(ANN._replace(groups=(50,)), Right.READ, ROOT, policy).is_allowed  # numeric IDs
