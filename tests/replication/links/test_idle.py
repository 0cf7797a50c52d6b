"""What idle members send, how often their timers fire, and how soon they notice a failure."""

import asyncio
from collections import Counter
from typing import Any

import pytest

from tests.replication.links.test_beside_ring import Members
from unisono.engine.net.ust.channel import Channel
from unisono.engine.net.ust.machine import SecureTransport
from unisono.engine.totem.machine import Totem
from unisono.replication.driver import ReplicaDriver

pytestmark = pytest.mark.long
SECONDS = 16


def test_idle_member_wakes_for_little_but_the_token(monkeypatch: pytest.MonkeyPatch) -> None:
    members, calls = Members(), Counter[str]()

    def count(owner: type, method: str, name: str) -> None:
        original = getattr(owner, method)

        def counted(*args: Any) -> Any:
            calls[name] += 1
            return original(*args)

        monkeypatch.setattr(owner, method, counted)

    count(Channel, "on_records", "control packets")
    count(SecureTransport, "expire", "link timers")
    count(Totem, "expire", "ring timers")
    count(ReplicaDriver, "_on_timer", "log timers")

    def totals() -> Counter[str]:
        nodes: Any = members.cluster._world.nodes.values()
        return sum((Counter(node.totem.counters) for node in nodes), calls)

    async def main() -> None:
        await members.items[1].set("key", b"")
        await asyncio.sleep(12)
        before = totals()
        await asyncio.sleep(SECONDS)
        rates = {name: each / SECONDS / 3 for name, each in (totals() - before).items()}
        assert rates.keys() == {"token_visits", "control packets", "link timers", "ring timers"}
        assert rates["token_visits"] <= 10.1
        assert rates["control packets"] <= 2.2
        assert rates["link timers"] <= 2.5
        assert rates["ring timers"] <= 3.4  # one member ends its hold ten times a second

    members.run(main)


@pytest.mark.parametrize("offset", [0, 1, 2], ids=["primary", "successor", "predecessor"])
def test_failure_after_a_quiet_time_costs_no_more_than_the_lease(offset: int) -> None:
    """The term is 0.65 s. For a backup, it starts when the primary ends its hold of 0.1 s."""
    members = Members(offset + 1)

    async def main() -> None:
        await asyncio.sleep(8)
        failed = (members.cores[1].view.primary[0] + offset - 1) % 3 + 1
        others = [node for node in members.items if node != failed]
        start = members.cluster.now
        members.cluster.partition([failed], others)
        while members.cluster._world.nodes[others[0]].totem.members != tuple(sorted(others)):
            await asyncio.sleep(0.005)
        assert members.cluster.now - start < (0.77 if offset else 0.67)
        members.cluster.heal()

    members.run(main)
