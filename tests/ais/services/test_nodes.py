"""Tests for the node rules that map reported credentials to principals."""

from tests.support.cases import in_one_test
from unisono.ais.services.policy import apply_node_rule, decide, find_rule, may_create
from unisono.ais.wire.objects import (
    ALL_RIGHTS,
    ANY,
    SAME_CREDENTIALS,
    CredentialFlag,
    Entry,
    NodeRule,
    Principal,
    Right,
    Trust,
)

ANN = Principal(2, 1001, 100, user=b"ann", group=b"staff", group_names=(b"ops",), groups=(50,))
NAMES = NodeRule(0, has_names=True)


def test_node_without_rule_uses_default() -> None:
    own = NodeRule(2, 1)
    assert find_rule(2, (NAMES, own)) == own
    assert find_rule(3, (NAMES, own)) == NAMES
    assert find_rule(3, (own,)) == NodeRule(3)


def test_numeric_realm_ignores_reported_names_and_realm() -> None:
    seen = apply_node_rule(ANN._replace(realm=7), NodeRule(2, realm=1))
    assert (seen.realm, seen.user, seen.group, seen.group_names) == (1, b"", b"", ())
    assert (seen.uid, seen.gid, seen.groups) == (1001, 100, (50,))


def test_named_realm_ignores_numeric_ids() -> None:
    ann = apply_node_rule(ANN, NAMES)
    elsewhere = apply_node_rule(ANN._replace(node=3, uid=5, gid=6, groups=()), NAMES)
    assert decide(elsewhere, ALL_RIGHTS, ann, SAME_CREDENTIALS).is_allowed
    bob = apply_node_rule(ANN._replace(user=b"bob"), NAMES)
    assert not decide(bob, Right.READ, ann, SAME_CREDENTIALS).is_allowed
    for name, is_allowed in ((b"ops", True), (b"staff", True), (b"shop", False)):
        policy = (Entry(Right.READ, group=name),)
        assert decide(bob, Right.READ, ann, policy).is_allowed == is_allowed
    nameless = apply_node_rule(ANN._replace(user=b""), NAMES)
    assert not decide(nameless, Right.READ, nameless, SAME_CREDENTIALS).is_allowed


@in_one_test(
    ("entry", "is_allowed"),
    [
        (Entry(Right.READ, node=2), True),
        (Entry(Right.READ, node=2, everybody=True), True),
        (Entry(Right.READ, node=3), False),
        (Entry(Right.READ, everybody=True), False),
        (Entry(Right.READ, uid=0), False),
        (Entry(Right.READ, uid=0, node=2), False),
        (Entry(Right.READ, user=b"node:2"), False),
        (Entry(Right.READ, node=2, realm=1), False),
        (Entry(Right.READ, node=2, label=b"x"), False),
        (Entry(Right.READ, is_same=True), False),
    ],
)
def test_squashed_root_matches_only_node_entries(entry: Entry, is_allowed: bool) -> None:
    root = apply_node_rule(Principal(2, 0, 0, label=b"x"), NodeRule(2, trust=Trust.SQUASH))
    assert (root.uid, root.gid, root.flags) == (ANY, ANY, CredentialFlag.SQUASHED)
    assert root.account != Principal(1, 0, 0).account
    assert decide(root, Right.READ, Principal(1, 0, 0), (entry,)).is_allowed == is_allowed
    assert not may_create(root, b"x", ()).is_allowed
