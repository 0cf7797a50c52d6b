"""Tests that the client libraries never lead a program to an object that it did not ask for."""

from pathlib import Path

import pytest

from tests.ais.client.simulated import AisCluster, holding, simulated
from tests.ais.client.threaded import in_thread
from unisono import ClusterError, ais
from unisono._base.errors import CsError
from unisono.ais import sa
from unisono.ais.client.handle_table import Inbox
from unisono.ais.limits import AIS_NOTIFICATIONS_UNREAD_MAX
from unisono.ais.wire.ckpt import CreationFlag, SectionsChanged, SetActiveReplica

PUBLIC = (ais.Entry(ais.ALL_RIGHTS, everybody=True),)


@pytest.mark.long
def test_standard_functions_refuse_a_squatted_name(tmp_path: Path) -> None:
    victim, squatter = tmp_path / "victim", tmp_path / "squatter"
    with (
        in_thread({victim: (1, 0), squatter: (1, 1002)}),
        ais.blocking.connect(squatter) as session,
        session.checkpoint("x", policy=PUBLIC),
        session.checkpoint("user/1002/x", policy=PUBLIC),
    ):
        _, service, _ = sa.saCkptInitialize({}, sa.VERSION, instance=victim)
        flags = sa.SA_CKPT_CHECKPOINT_WRITE
        codes = [
            sa.saCkptCheckpointOpen(service, name, None, flags, sa.SA_TIME_END)[0]
            for name in ("x", "user/1002/x")
        ]
        sa.saCkptFinalize(service)
    assert codes == [CsError.ACCESS, CsError.OK]


@pytest.mark.long
@simulated(nodes=3)
async def test_handles_fail_if_their_names_are_reused_while_disconnected(
    cluster: AisCluster,
) -> None:
    async with (
        ais.connect(cluster.user("alice")) as alice,
        ais.connect(cluster.user("alice-2")) as other,
        alice.checkpoint("x") as table,
        alice.queue("x", create=ais.QUEUE._replace(is_persistent=True)) as queue,
        alice.channel("x") as channel,
        channel.subscribe("topic") as events,
    ):
        cluster.crash_ais(1)
        for kind in (ais.Kind.CHECKPOINT, ais.Kind.QUEUE, ais.Kind.CHANNEL):
            await other.unlink(kind, "x")
        async with other.checkpoint("x") as new, other.queue("x"), other.channel("x"):
            assert new.incarnation != table.incarnation
            cluster.start_ais(1)
            for use in (lambda: table.get("key"), table.keys, queue.get, queue.status, events.next):
                with pytest.raises(ClusterError, match="no longer exists") as caught:
                    await use()
                assert caught.value.code is CsError.BAD_HANDLE


@simulated(nodes=1)
async def test_inactive_collocated_checkpoint_does_not_look_empty(cluster: AisCluster) -> None:
    collocated = ais.table()._replace(update=CreationFlag.ACTIVE_REPLICA | CreationFlag.COLLOCATED)
    async with ais.connect(cluster.user("alice")) as alice:
        async with alice.checkpoint("x", create=collocated) as table:
            await alice._link.request(SetActiveReplica(table._handle))
            await table.set("key", b"value")
        async with alice.checkpoint("x", create=None) as table:
            with pytest.raises(ais.Refusal, match="no active replica"):
                await table.get("key")


@simulated(nodes=1)
async def test_lock_on_a_shared_resource_can_be_checked_until_root_deletes_it(
    cluster: AisCluster,
) -> None:
    async with (
        ais.connect(cluster.process(1, uid=0, gid=0)) as root,
        ais.connect(cluster.process(1, uid=1001, gid=1001)) as owner,
        ais.connect(cluster.process(1, uid=1002, gid=1002)) as guest,
        owner.resource("x", policy=PUBLIC),
        holding(guest.lock("x", expect=[ais.Entry(0, uid=1001)])) as lock,
    ):
        await lock.check()
        await root.unlink(ais.Kind.RESOURCE, "x", as_admin=True)
        with pytest.raises(ais.LeaseLost, match="root has deleted"):
            await lock.check()


def test_flood_of_changes_does_not_end_the_stream() -> None:
    inbox = Inbox()
    for _ in range(2 * AIS_NOTIFICATIONS_UNREAD_MAX):
        inbox.put(SectionsChanged(1, (b"s",)))
    assert list(iter(inbox.take, None))[AIS_NOTIFICATIONS_UNREAD_MAX:] == [SectionsChanged(1, ())]
