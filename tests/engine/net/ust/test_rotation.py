"""Tests for authkey rotation with absent nodes, crashes and concurrent operators."""

import pytest

from tests.engine.net.ust.rotating import KEYS, NEW, OLD, OTHER, RotatingCluster
from tests.support.cases import examples, fuzzed, in_one_test, one_in
from unisono._base.errors import CsError
from unisono._base.ids import SECOND, ClientId, Nanos, NodeId
from unisono._base.log_events import LogEvent
from unisono.engine.net.ust.authkeys import Authkey, Authkeys, Keyring
from unisono.engine.net.ust.context import Context
from unisono.engine.net.ust.events import KeyReceived, SendRecord
from unisono.engine.net.ust.member_keys import Effect, MemberKeys, StoreKeys
from unisono.engine.net.ust.rotation import KeyAssembly, Rotation
from unisono.engine.net.ust.sender_keys import CIPHERS
from unisono.engine.net.ust.wire import Rotate, rotate_records
from unisono.engine.ring_interface import KeyringDelivered, KeyringRequested, KeyringView, Multicast
from unisono.engine.wire.service.extension import HEADER_BYTES
from unisono.engine.wire.service.keyring import (
    KeyAction,
    KeyCommand,
    decode_keyring,
    encode_key_command,
    encode_key_state,
)
from unisono.engine.wire.stream_protocol import Verb

NOW = Nanos(0)
INSTALL, USE, REMOVE, SHOW = Verb.INSTALL, Verb.USE, Verb.REMOVE, Verb.SHOW


def all_nodes_have(world: RotatingCluster, role: str, key: Authkey | None) -> bool:
    kid = key.kid if key is not None else None
    return set(world.kids(role).values()) == {kid}


def rotate(world: RotatingCluster, node: int = 1, key: Authkey = NEW) -> None:
    """Run install, use and remove to completion."""
    for verb, argument in ((INSTALL, key.raw), (USE, b""), (REMOVE, b"")):
        answer = world.run_command(node, verb, argument)
        assert answer.error is CsError.OK, answer


# -- the three steps -------------------------------------------------------------------------------


@in_one_test("seed", fuzzed(range(examples(20))))
def test_all_nodes_accept_key_before_any_activates_it(seed: int) -> None:
    world = RotatingCluster(4, seed)
    incompatible_pairs: list[tuple[int, int]] = []

    def observe(_node: int, _effect: Effect) -> None:
        incompatible_pairs.extend(world.incompatible_pairs())

    world.on_effect = observe
    assert world.run_command(2, INSTALL, NEW.raw).body["done"] == [1, 2, 3, 4]
    assert all_nodes_have(world, "active", OLD)
    assert all_nodes_have(world, "next", NEW)
    assert world.run_command(3, USE).error is CsError.OK
    assert all_nodes_have(world, "active", NEW)
    assert all_nodes_have(world, "previous", OLD)
    assert world.run_command(4, REMOVE).error is CsError.OK
    assert all_nodes_have(world, "previous", None)
    assert all(one.keys.retired == (OLD.kid,) for one in world.up.values())
    assert all(disk == world.up[node].keys for node, disk in world.disks.items())
    assert incompatible_pairs == []


def test_largest_key_is_transferred_in_chunks() -> None:
    world = RotatingCluster(2)
    key = Authkey.from_bytes(bytes(range(256)) * 16, "demo")
    rotate(world, key=key)
    assert world.disks[2].active == key


def test_key_material_never_appears_on_ring() -> None:
    world = RotatingCluster(3)
    sent: list[bytes] = []

    def observe(_node: int, effect: Effect) -> None:
        if isinstance(effect, Multicast):
            sent.append(bytes(effect.payload))

    world.on_effect = observe
    rotate(world)
    assert sent
    secrets = [NEW.raw, NEW.keys.psk, NEW.keys.mac1, NEW.keys.cookie]
    windows = {secret[at : at + 4] for secret in secrets for at in range(len(secret) - 3)}
    assert not [m for m in sent for at in range(len(m) - 3) if m[at : at + 4] in windows]


def test_repr_and_show_reveal_only_fingerprints() -> None:
    key = Authkey.from_bytes(b"s3cret--" * 32, "demo")
    world = RotatingCluster(2)
    world.run_command(1, INSTALL, key.raw)
    shown = repr(
        [world.up[1].keys, world.contexts[1], world.run_command(1, SHOW), StoreKeys(world.disks[1])]
    )
    assert key.keys.fingerprint in shown
    assert "s3cret" not in shown
    assert repr(key.keys.psk)[2:-1] not in shown


def test_key_is_sent_once_by_one_node() -> None:
    world = RotatingCluster(4)
    world.run_command(3, INSTALL, NEW.raw)
    assert sorted(set(world.transfers)) == [(3, 1), (3, 2), (3, 4)]
    transfers = len(world.transfers)
    world.advance(10 * SECOND)
    assert len(world.transfers) == transfers == 3


def test_key_transfer_is_retried_under_loss() -> None:
    world = RotatingCluster(4, seed=5)
    world.transfer_loss = 0.9
    assert world.run_command(1, INSTALL, NEW.raw).error is CsError.OK
    assert all_nodes_have(world, "next", NEW)


def test_install_times_out_and_names_unresponsive_node() -> None:
    world = RotatingCluster(3)
    world.full_disks.add(3)
    answer = world.run_command(1, INSTALL, NEW.raw)
    assert (answer.error, answer.body["missing"]) == (CsError.TIMEOUT, [3])
    assert world.progress[-1].body["done"] == [1, 2]
    world.advance(60 * SECOND)
    assert world.transfers.count((1, 3)) == 150
    assert LogEvent.KEY_NOT_TAKEN in {entry.event for _, entry in world.log_events}
    assert LogEvent.KEYS_NOT_STORED in {
        entry.event for node, entry in world.log_events if node == 3
    }


def test_install_completes_once_disk_has_space() -> None:
    world = RotatingCluster(3)
    world.full_disks.add(3)
    request = world.command(1, INSTALL, NEW.raw)
    world.settle()
    world.advance(7 * SECOND)
    assert request not in world.answers
    world.full_disks.clear()
    world.advance(7 * SECOND)
    assert world.answers[request].error is CsError.OK
    assert world.disks[3].next == NEW


# -- preconditions ---------------------------------------------------------------------------------


def test_use_without_install_suggests_install() -> None:
    answer = RotatingCluster(2).run_command(1, USE)
    assert answer.error is CsError.NOT_EXIST
    assert "install" in str(answer.body["text"])


def test_use_requires_force_if_a_member_lacks_key() -> None:
    world = RotatingCluster(3)
    world.transfer_loss = 1.0
    world.command(1, INSTALL, NEW.raw, seconds=1)
    world.settle()
    answer = world.run_command(1, USE)
    assert (answer.error, answer.body["missing"]) == (CsError.BAD_OPERATION, [2, 3])
    world.transfer_loss = 0.0
    world.up[1]._transfers._by_node.clear()
    answer = world.run_command(1, USE, force=True)
    assert answer.error is CsError.OK
    assert all_nodes_have(world, "active", NEW)


@in_one_test(
    ("verb", "argument", "text"),
    [
        (INSTALL, OLD.raw, "is already active"),
        (INSTALL, b"short", "128 to 4096"),
        (INSTALL, b"", "specify a key file"),
        (USE, OLD.kid, "already active"),
        (USE, NEW.kid, "not the next key"),
        (USE, b"12", "8 hexadecimal digits"),
        (REMOVE, b"", "no previous key"),
        (REMOVE, OLD.kid, "still active"),
        (REMOVE, NEW.kid, "no member has"),
    ],
)
def test_invalid_command_is_rejected_without_changes(
    verb: Verb, argument: bytes, text: str
) -> None:
    world = RotatingCluster(2)
    answer = world.run_command(1, verb, argument)
    assert answer.error is not CsError.OK
    assert text in str(answer.body["text"])
    assert set(world.disks.values()) == {Authkeys(OLD)}


def test_install_requires_force_while_previous_key_exists() -> None:
    world = RotatingCluster(2)
    world.run_command(1, INSTALL, NEW.raw)
    world.run_command(1, USE)
    assert "remove" in str(world.run_command(1, INSTALL, OTHER.raw).body["text"])
    assert world.run_command(1, INSTALL, OTHER.raw, force=True).error is CsError.OK


def test_removed_key_cannot_be_reinstalled() -> None:
    world = RotatingCluster(2)
    rotate(world)
    assert "was removed" in str(world.run_command(1, INSTALL, OLD.raw).body["text"])


def test_next_key_can_be_removed_by_fingerprint() -> None:
    world = RotatingCluster(3)
    world.run_command(1, INSTALL, NEW.raw)
    assert world.run_command(2, REMOVE, NEW.kid).error is CsError.OK
    assert all_nodes_have(world, "next", None)
    assert world.run_command(3, INSTALL, OTHER.raw).error is CsError.OK


def test_pending_commands_are_limited() -> None:
    world = RotatingCluster(2)
    world.full_disks.add(2)
    requests = [world.command(1, INSTALL, NEW.raw) for _ in range(9)]
    assert world.answers[requests[-1]].error is CsError.TRY_AGAIN


def test_show_includes_last_report_of_absent_node() -> None:
    world = RotatingCluster(3)
    world.settle()
    world.crash(3)
    world.run_command(1, INSTALL, NEW.raw)
    nodes = world.run_command(2, SHOW).body["nodes"]
    assert isinstance(nodes, list)
    shown = {row["node"]: (row["is_present"], row["next"]) for row in nodes}
    assert shown == {1: (True, NEW.kid.hex()), 2: (True, NEW.kid.hex()), 3: (False, None)}


# -- two operators ---------------------------------------------------------------------------------


@in_one_test("seed", fuzzed(range(examples(20))))
def test_concurrent_installs_agree_on_one_key(seed: int) -> None:
    world = RotatingCluster(3, seed)
    world.settle()
    requests = {
        world.command(1, INSTALL, NEW.raw): NEW,
        world.command(2, INSTALL, OTHER.raw): OTHER,
    }
    world.settle()
    world.advance(40 * SECOND)
    won = [key for request, key in requests.items() if world.answers[request].error is CsError.OK]
    assert sorted(world.errors()) == [CsError.OK, CsError.BUSY]
    assert all_nodes_have(world, "next", won[0])


@in_one_test("seed", fuzzed(range(examples(20))))
def test_concurrent_use_and_remove_agree(seed: int) -> None:
    world = RotatingCluster(3, seed)
    world.run_command(1, INSTALL, NEW.raw)
    world.command(1, USE)
    world.command(2, REMOVE, NEW.kid)
    world.settle()
    world.advance(40 * SECOND)
    assert sorted(world.errors()) == [CsError.OK, CsError.OK, CsError.BUSY]
    assert len({(one.keys.active.kid, one.keys.retired) for one in world.up.values()}) == 1


# -- nodes that are down ---------------------------------------------------------------------------


@in_one_test("down_at", range(3))
def test_node_down_during_rotation_catches_up(down_at: int) -> None:
    world = RotatingCluster(3)
    world.settle()
    for step, (verb, argument) in enumerate(((INSTALL, NEW.raw), (USE, b""))):
        if step == down_at:
            world.crash(3)
        assert world.run_command(1, verb, argument).error is CsError.OK
    if down_at == 2:
        world.crash(3)
    world.boot(3)
    assert world.can_connect(1, 3)
    world.form_ring(world.ids)
    world.settle()
    world.advance(SECOND)
    assert all_nodes_have(world, "active", NEW)
    assert world.disks[3].active == NEW


def test_node_with_previous_key_is_updated_before_joining() -> None:
    world = RotatingCluster(3)
    world.settle()
    world.crash(3)
    world.run_command(1, INSTALL, NEW.raw)
    world.run_command(1, USE)
    world.boot(3)
    world.establish_sessions(world.ids)
    assert world.disks[3].active == NEW
    assert world.disks[3].previous == OLD


def test_remove_names_absent_node_that_it_locks_out() -> None:
    world = RotatingCluster(3)
    world.settle()
    world.crash(3)
    world.run_command(1, INSTALL, NEW.raw)
    world.run_command(1, USE)
    answer = world.run_command(1, REMOVE)
    assert answer.error is CsError.OK
    assert (answer.body["absent"], answer.body["by_hand"]) == ([3], [3])
    world.boot(3)
    assert not world.can_connect(1, 3)
    assert world.contexts[1].keyring.retired == (OLD.kid,)


def test_absent_node_with_next_key_rejoins_after_removal() -> None:
    world = RotatingCluster(3)
    world.run_command(1, INSTALL, NEW.raw)
    world.crash(3)
    world.run_command(1, USE)
    assert world.run_command(1, REMOVE).body["by_hand"] == []
    world.boot(3)
    assert world.can_connect(1, 3)
    world.form_ring(world.ids)
    world.settle()
    assert all_nodes_have(world, "active", NEW)
    assert all_nodes_have(world, "previous", None)
    assert world.disks[3].retired == (OLD.kid,)


def test_partitioned_node_with_live_sessions_catches_up() -> None:
    world = RotatingCluster(3)
    world.settle()
    world.partition([1, 2], [3])
    rotate(world)
    assert world.disks[3].active == OLD
    world.form_ring(world.ids)
    world.settle()
    world.advance(SECOND)
    assert all_nodes_have(world, "active", NEW)
    assert all_nodes_have(world, "previous", None)


@in_one_test("seed", fuzzed(range(examples(10))))
def test_diverged_partitions_converge_on_one_key(seed: int) -> None:
    world = RotatingCluster(5, seed)
    world.settle()
    world.partition([1, 2, 3], [4, 5])
    world.run_command(1, INSTALL, NEW.raw)
    world.run_command(1, USE)
    world.run_command(4, INSTALL, OTHER.raw)
    world.run_command(4, USE)
    world.form_ring(world.ids)
    world.settle()
    world.advance(SECOND)
    assert all_nodes_have(world, "active", NEW)


def test_install_resumes_after_installer_restart() -> None:
    world = RotatingCluster(3)
    world.transfer_loss = 1.0
    world.command(1, INSTALL, NEW.raw)
    world.settle()
    world.crash(1)
    world.settle()
    assert world.kids("next") == {2: None, 3: None}
    world.transfer_loss = 0.0
    world.boot(1)
    world.form_ring(world.ids)
    world.settle()
    world.advance(SECOND)
    assert all_nodes_have(world, "next", NEW)


def test_command_is_resent_after_membership_change() -> None:
    world = RotatingCluster(3, seed=3)
    request = world.command(1, INSTALL, NEW.raw)
    world.form_ring([1, 2])
    world.form_ring(world.ids)
    world.settle()
    world.advance(SECOND)
    assert world.answers[request].error is CsError.OK


# -- forged and stale ------------------------------------------------------------------------------


def test_key_with_wrong_fingerprint_is_rejected() -> None:
    world = RotatingCluster(2)
    world.settle()

    def forge(_node: int, effect: Effect) -> None:
        if isinstance(effect, SendRecord) and isinstance(effect.record, Rotate):
            effect.record = effect.record._replace(kid=OTHER.kid)

    world.on_effect = forge
    world.command(1, INSTALL, NEW.raw)
    world.settle()
    assert 2 in world.logged(LogEvent.KEY_REFUSED)
    assert world.disks[2].next is None


def test_delayed_transfer_of_removed_key_is_ignored() -> None:
    world = RotatingCluster(2)
    late: list[tuple[int, Effect]] = []
    world.on_effect = lambda node, effect: (
        late.append((node, effect)) if isinstance(effect, SendRecord) else None
    )
    world.run_command(1, INSTALL, NEW.raw)
    world.run_command(1, REMOVE, NEW.kid)
    for node, effect in late:
        world.apply(node, effect)
    assert world.disks[2].next is None


def unjoined_rotation(keys: Authkeys) -> Rotation:
    """Return the rotation machine of node 1 of 3, before it has joined a ring."""
    context = Context(NodeId(1), "demo", Keyring(OLD.keys), CIPHERS["aes256"], bytes, bytes(16))
    return Rotation(context, keys, [NodeId(node) for node in (1, 2, 3)])


@pytest.mark.parametrize(
    "keys",
    [Authkeys(OLD, retired=(NEW.kid,)), Authkeys(OLD, previous=NEW)],
    ids=["removed", "previous"],
)
def test_stale_key_from_lagging_node_is_ignored(keys: Authkeys) -> None:
    rotation = unjoined_rotation(keys)
    (record,) = rotate_records(NEW.kid, NEW.raw, is_active=True)
    rotation.submit(KeyReceived(NodeId(2), record), NOW)
    assert rotation.keys == keys


def test_command_before_all_reports_is_ignored() -> None:
    keys = Authkeys(OLD, previous=NEW)
    rotation = unjoined_rotation(keys)
    rotation.receive(KeyringView((NodeId(1), NodeId(2))), NOW)
    held = encode_key_state(keys.held(1))
    remove = encode_key_command(KeyCommand(KeyAction.REMOVE, NEW.kid))
    rotation.receive(KeyringDelivered(NodeId(2), held), NOW)
    rotation.receive(KeyringDelivered(NodeId(2), remove), NOW)
    assert rotation.keys == keys
    rotation.receive(KeyringDelivered(NodeId(1), held), NOW)
    rotation.receive(KeyringDelivered(NodeId(2), remove), NOW)
    assert rotation.keys == Authkeys(OLD, retired=(NEW.kid,))


def test_ignored_command_is_resent() -> None:
    rotation = unjoined_rotation(Authkeys(OLD))
    members = NodeId(1), NodeId(2)

    def orders() -> list[KeyCommand]:
        sent = [effect for effect in rotation.drain() if isinstance(effect, Multicast)]
        messages = [decode_keyring(effect.payload[HEADER_BYTES:]) for effect in sent]
        return [one for one in messages if isinstance(one, KeyCommand)]

    def complete() -> None:
        rotation.receive(KeyringView(members), NOW)
        for node in members:
            body = encode_key_state(Authkeys(OLD).held(1))
            rotation.receive(KeyringDelivered(node, body), NOW)

    complete()
    command = KeyringRequested(ClientId(1), 1, INSTALL, False, 1_000, NEW.raw)
    rotation.submit(command, NOW)
    (order,) = orders()
    rotation.receive(KeyringView(members), NOW)
    rotation.receive(KeyringDelivered(NodeId(1), encode_key_command(order)), NOW)
    assert orders() == []
    complete()
    assert orders() == [order]


def test_stale_report_does_not_replace_newer_one() -> None:
    member_keys = MemberKeys()
    member_keys.begin((NodeId(1), NodeId(2)))
    assert member_keys.report(NodeId(1), Authkeys(OLD, next=NEW).held(2))
    assert not member_keys.report(NodeId(1), Authkeys(OLD).held(1))
    assert not member_keys.report(NodeId(3), Authkeys(OLD).held(1))
    assert member_keys.reports[NodeId(1)].next == NEW.kid


def test_delivered_command_reserves_key_before_reports() -> None:
    member_keys = MemberKeys()
    member_keys.begin((NodeId(1),))
    member_keys.report(NodeId(1), Authkeys(OLD, next=NEW).held(1))
    assert member_keys.conflicting_role(NEW.kid) == ""
    member_keys.take(KeyCommand(KeyAction.REMOVE, NEW.kid))
    assert member_keys.conflicting_role(NEW.kid) == "was removed"
    member_keys.take(KeyCommand(KeyAction.USE, OTHER.kid))
    assert member_keys.conflicting_role(OTHER.kid) == "is already active"


def test_assembly_resets_after_complete_key() -> None:
    assembly = KeyAssembly()
    key = bytes(800)
    first, second = rotate_records(NEW.kid, key, is_active=False)
    assert [assembly.add(one) for one in (second, second, first)] == [None, None, key]
    assert assembly.add(first) is None


def test_transfer_to_non_member_gives_up_silently() -> None:
    world = RotatingCluster(3)
    world.settle()
    world.crash(3)
    world.run_command(1, INSTALL, NEW.raw)
    world.run_command(1, USE)
    world.transfer_loss = 1.0
    world.boot(3)
    world.establish_sessions([1, 3])
    world.advance(10 * SECOND)
    assert world.transfers.count((1, 3)) == 5
    assert world.logged(LogEvent.KEY_NOT_TAKEN) == []


def test_install_survives_full_disk_and_membership_change() -> None:
    world = RotatingCluster(3)
    world.settle()
    world.full_disks.add(1)
    request = world.command(1, INSTALL, NEW.raw)
    world.settle()
    world.crash(3)
    world.settle()
    world.full_disks.clear()
    world.advance(10 * SECOND)
    assert world.answers[request].error is CsError.OK
    assert all_nodes_have(world, "next", NEW)


# -- crashes and faults ----------------------------------------------------------------------------


def script(world: RotatingCluster) -> None:
    """Run a full rotation, retrying failed steps as an operator would."""
    for verb, argument in ((INSTALL, NEW.raw), (USE, b""), (REMOVE, b"")):
        for _ in range(3):
            at = min(world.up)
            if verb is USE and all_nodes_have(world, "active", NEW):
                break
            if verb is REMOVE and not any(world.kids("previous").values()):
                break
            if world.run_command(at, verb, argument).error is CsError.OK:
                break


class CrashAt:
    """An effect hook that crashes and restarts a node just before its n-th effect."""

    def __init__(self, world: RotatingCluster, victim: int, at: int) -> None:
        self.world = world
        self.victim = victim
        self.left = at

    def __call__(self, node: int, _effect: Effect) -> None:
        if node != self.victim:
            return
        self.left -= 1
        if self.left == -1:
            world = self.world
            world.crash(node)
            world.boot(node)
            assert any(world.can_connect(node, other) for other in world.up if other != node)
            world.form_ring(world.ids)


@pytest.mark.parametrize("victim", one_in(3, [1, 2, 3]))
def test_rotation_survives_crash_at_any_effect(
    victim: int,
) -> None:
    for crash_at in range(200):
        world = RotatingCluster(3, seed=crash_at)
        world.settle()
        world.on_effect = crash = CrashAt(world, victim, crash_at)
        script(world)
        world.advance(5 * SECOND)
        assert all_nodes_have(world, "active", NEW), crash_at
        assert all_nodes_have(world, "previous", None), crash_at
        if crash.left >= 0:
            assert crash_at > 5
            return
    raise AssertionError("the rotation never finishes")


def check_convergence(seed: int) -> None:
    """Apply random commands, crashes and partitions, then check that all nodes agree."""
    world = RotatingCluster(4, seed)
    random = world.random
    world.transfer_loss = 0.3
    for _ in range(40):
        match random.randrange(8):
            case 0 | 1 | 2:
                node = random.choice(list(world.up))
                verb = random.choice([INSTALL, INSTALL, USE, USE, SHOW])
                argument = random.choice(KEYS[1:]).raw if verb is INSTALL else b""
                force = random.random() < 0.3
                world.command(node, verb, argument, force=force, seconds=random.randint(1, 30))
            case 3 if len(world.up) > 1:
                world.crash(random.choice(list(world.up)))
            case 4:
                for node in set(world.ids) - set(world.up):
                    world.boot(node)
                    world.form_ring([node])
            case 5:
                nodes = random.sample(list(world.up), len(world.up))
                at = random.randint(0, len(nodes))
                for group in (nodes[:at], nodes[at:]):
                    if group:
                        world.form_ring(group)
            case 6:
                world.advance(random.randrange(3) * SECOND)
            case _:
                world.settle()
    for node in set(world.ids) - set(world.up):
        world.boot(node)
    world.sessions = {frozenset((a, b)) for a in world.ids for b in world.ids if a < b}
    world.form_ring(world.ids)
    world.settle()
    world.advance(120 * SECOND)
    assert len(set(world.kids("active").values())) == 1
    assert world.incompatible_pairs() == []
    assert {disk.active for disk in world.disks.values()} == {world.up[1].keys.active}
    world.transfer_loss = 0.0
    answer = world.run_command(1, USE)
    if answer.error is not CsError.OK:
        fresh = Authkey.from_bytes(b"fresh" * 50, "demo")
        assert world.run_command(1, INSTALL, fresh.raw, force=True).error is CsError.OK
        assert world.run_command(1, USE).error is CsError.OK
        assert all_nodes_have(world, "active", fresh)
    while world.run_command(1, REMOVE).error is CsError.OK:
        pass
    assert all_nodes_have(world, "previous", None)


@in_one_test("seed", range(examples(24)))
def test_cluster_converges_after_random_faults(
    seed: int,
) -> None:
    check_convergence(seed)
