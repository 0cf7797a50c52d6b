"""Locks when several members in memory restart, and only some of their records survive."""

import asyncio
from pathlib import Path

import pytest

import unisono
from tests.client.remote.lab import members
from unisono.replicated._log import driver
from unisono.replicated._server import lease_horizon
from unisono.replicated._server.member_session import MemberSession

pytestmark = pytest.mark.long


@pytest.mark.parametrize(("size", "lags_from"), [(3, "session"), (3, "renewal"), (5, "grant")])
async def test_lock_outlives_the_record_of_the_confirming_member(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, size: int, lags_from: str
) -> None:
    """The other members acknowledge the entries, but crash before they execute them."""
    paths = [tmp_path / f"{number}.sock.leases" for number in range(size)]
    (link := tmp_path / "link").symlink_to("0.sock")
    async with members(tmp_path, size) as cluster:
        for node in cluster.nodes.values():
            await node.lease.renew()

        def stall_before(step: str) -> None:
            for number in range(1, size) if step == lags_from else ():
                core = cluster.gateways[number].member.driver.core
                monkeypatch.setattr(core, "_commit", lambda _: None)

        stall_before("session")
        async with unisono.connect(f"unix:{link}", lease=150) as old:
            await old.lease.renew()
            stall_before("grant")
            await (held := old.lock("job")).acquire()
            if lags_from == "renewal":
                await asyncio.sleep(1.1 * lease_horizon.SLACK_SECONDS)
                stall_before("renewal")
                before = {path: path.read_bytes() for path in paths}
                await old.lease.renew()
                assert sum(path.read_bytes() != data for path, data in before.items()) >= 2
            link.unlink()
            records = {path: path.read_bytes() for path in paths[1:] if path.exists()}
            await cluster.stop()
            for path in paths:
                path.write_bytes(records.get(path, b""))
            monkeypatch.setattr(driver, "wall_time", lambda: 1)
            for number in reversed(range(size)):
                await cluster.start(number)
            assert not await cluster.nodes[1].lock("job").acquire(wait=False)
            assert held.is_held
            counters = cluster.gateways[1].member.catalog.locks.counters
            assert counters.token >= held.token
            assert counters.delay_seconds > 60


@pytest.mark.parametrize("late", [{1, 2}, {2}])
async def test_no_grant_until_a_majority_has_handed_over(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, late: set[int]
) -> None:
    sessions: list[MemberSession] = []
    original = MemberSession.start

    async def start(session: MemberSession, *arguments: object) -> None:
        if len(sessions) in late:
            monkeypatch.setattr(session.driver.core, "_send_requests", lambda _: None)
        sessions.append(session)
        await original(session, *arguments)  # type: ignore[arg-type]  # passed through

    monkeypatch.setattr(MemberSession, "start", start)
    async with members(tmp_path, 3) as cluster:
        await sessions[0].driver.commit()
        attempt = asyncio.ensure_future(cluster.nodes[0].lock("job").acquire(wait=False))
        if len(late) == 2:
            done, _ = await asyncio.wait([attempt], timeout=2.5)
            assert not done
            monkeypatch.undo()
            for session in sessions:
                session.driver.poll()
        assert await attempt
