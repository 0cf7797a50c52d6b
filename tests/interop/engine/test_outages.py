"""A cluster on the secure transport keeps serving through network faults, and heals afterwards."""

from collections.abc import Iterator

import pytest

from tests.interop.engine.rings import assert_load_ordered, assert_same
from tests.rigs.namespaces.network import Network
from tests.rigs.namespaces.ring import RingLab
from tests.rigs.namespaces.secure import secure

pytestmark = pytest.mark.slow

ADDRESS = f"{Network.addresses(2)[0]}/24 dev eth0"


@pytest.fixture
def lab() -> Iterator[RingLab]:
    with secure() as lab:
        lab.form()
        yield lab


@pytest.mark.parametrize(
    ("fault", "repair"),
    [("link set eth0 down", "link set eth0 up"), (f"addr del {ADDRESS}", f"addr add {ADDRESS}")],
    ids=["interface", "address"],
)
def test_node_rejoins_when_its_interface_returns(lab: RingLab, fault: str, repair: str) -> None:
    lab.network.host(2).ip(fault)
    lab.wait_views([1, 3])
    assert_load_ordered(lab, [1, 3])
    lab.network.host(2).ip(repair)
    lab.wait_views()
    assert_load_ordered(lab)


def test_majority_serves_during_one_way_partition(lab: RingLab) -> None:
    lab.network.drop(2, f"ip saddr {Network.addresses(1)[0]}")
    lab.wait("a view of two nodes", lambda: len(lab.clients[3].view) == 2)
    majority = sorted(lab.clients[3].view)
    lab.wait_views(majority)
    assert_load_ordered(lab, majority)
    lab.network.drop(2)
    lab.wait_views()
    assert_load_ordered(lab)


def test_large_messages_survive_a_lower_mtu(lab: RingLab) -> None:
    lab.mark("start")
    for n in lab.nodes:
        lab.network.host(n).ip("link set eth0 mtu 1280")
    lab.send(20, 1 << 20)
    lab.finish()
    assert_same(lab.mark("end"), 20 * len(lab.nodes))
