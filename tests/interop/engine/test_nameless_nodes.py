"""A corosync.conf with addresses but no names must look the same to other programs as on Corosync.

Pacemaker, for one, calls a node by its host name only if CMAP has no name for it.
"""

import re

import pytest

from tests.rigs.namespaces.conf import CONF_PATH
from tests.rigs.namespaces.ring import MakeLab, RingLab

EXTRA_KEYS = {
    "totem.interface.0.bindnetaddr": "Corosync has it too, but loses it at the first reload",
}
"""The reason for each key that only unisonod publishes."""


def read_keys(lab: RingLab, n: int) -> dict[str, str]:
    """Return the type and value of each key that describes the configuration."""
    done = lab.run(n, "corosync-cmapctl", "nodelist.", "totem.", "quorum.")
    assert done.returncode == 0, done.stderr
    return dict(line.split(" ", 1) for line in done.stdout.splitlines())


def observe(lab: RingLab, omitted: str) -> list[dict[str, str]]:
    """Return the keys at the start, and after reloads that add and remove a name."""
    path = lab.network.host(1).path(CONF_PATH)
    nameless = re.sub(rf" +(name: host\d|{omitted})\n", "", lab.configuration)
    named = nameless.replace(".2\n", ".2\n    name: second\n")
    path.write_text(nameless)
    lab.start(1)
    lab.wait("a ring", lambda: bool(lab.clients[1].ring))
    seen = [read_keys(lab, 1)]
    for text in (named, nameless):
        path.write_text(text)
        assert lab.run(1, "corosync-cfgtool", "-R").returncode == 0
        seen.append(read_keys(lab, 1))
    return seen


@pytest.mark.parametrize(
    ("transport", "omitted"), [("knet", "transport: knet"), ("udpu", r"nodeid: \d")]
)
def test_keys_match_corosync(make_lab: MakeLab, transport: str, omitted: str) -> None:
    theirs, ours = (observe(make_lab(kinds, transport), omitted) for kinds in ("cc", "uu"))
    assert ["nodelist.node.1.name" in each for each in theirs] == [False, True, False]
    for expected, found in zip(theirs, ours, strict=True):
        assert {key: found.get(key) for key in expected} == expected
        assert found.keys() - expected.keys() <= EXTRA_KEYS.keys()
