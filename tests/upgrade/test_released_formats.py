"""The formats of the previous release stay supported, and their recordings stay as they are.

Each product's own tests compare its formats with the recordings. These tests prevent a change from
passing those by recording the format again, or by dropping its level.
"""

from hashlib import sha256
from itertools import accumulate

import pytest

from tests.support.golden import ADVICE, CHECKSUMS, ROOT, read_released
from tests.upgrade import releases
from unisono._base import control
from unisono._base.levels import Levels
from unisono.ais.wire import versions as ais
from unisono.blackbox import dump
from unisono.engine.wire.announcement import RING_LEVELS
from unisono.engine.wire.stream_protocol import STREAM_LEVELS
from unisono.fencing.core import versions as fencing
from unisono.replication import levels as store
from unisono.replication.admin import ADMIN_LEVELS
from unisono.replication.protocol.messages import PROTOCOL_VERSION
from unisono.replication.storage.records import FORMAT_VERSION
from unisono.store.wire import messages as store_client

LEVELS = {
    "ring": (RING_LEVELS, Levels(2, 3)),
    "stream": (STREAM_LEVELS, Levels(1, 1)),
    "control": (control.LEVELS, Levels(1, 1)),
    "store": (store.LEVELS, Levels(4, 4)),
    "admin": (ADMIN_LEVELS, Levels(2, 2)),
    "AIS": (ais.LEVELS, Levels(5, 5)),
    "AIS client": (ais.CLIENT_LEVELS, Levels(5, 5)),
    # unisono-fenced stops on all hosts to leave level 5, whose daemons can report a false "off".
    "fencing group": (fencing.GROUP_LEVELS, Levels(6, 6)),
    "fencing state": (fencing.STATE_LEVELS, Levels(1, 1)),
}
"""The levels of each format in this tree, and in the previous release."""
VERSIONS = {
    "replication protocol": (PROTOCOL_VERSION, 3),
    "storage format": (FORMAT_VERSION, 4),
    "store client protocol": (store_client.VERSION, 4),
    "AIS group protocol": (ais.GROUP_PROTOCOL, 3),
    "blackbox": (dump.VERSION, 1),
}
"""The version of each format that is not negotiated, in this tree and in the previous release."""
EXTENSIBLE = ("status-level-*.txt", "blackbox-*-events.txt")
"""The recordings to which lines may be appended, because readers ignore unknown entries."""


def test_released_levels_are_supported() -> None:
    for name, (ours, released) in LEVELS.items():
        assert all(map(ours.supports, released)), f"{name}: level {released} must stay supported"


def test_versions_that_are_not_negotiated_are_unchanged() -> None:
    for name, (ours, released) in VERSIONS.items():
        assert ours == released, f"{name}: the previous release refuses version {ours}"


def test_released_recordings_are_unchanged() -> None:
    for path, digest in read_released().items():
        assert path.exists(), f"restore {path}: its level has been released"
        data = path.read_bytes()
        is_extensible = any(map(path.match, EXTENSIBLE))
        candidates = accumulate(data.splitlines(keepends=True)) if is_extensible else [data]
        assert digest in (sha256(each).hexdigest() for each in candidates), f"{path}: {ADVICE}"


@pytest.mark.slow
def test_checksums_are_those_of_the_pinned_commit() -> None:
    expected = [
        f"{sha256(data).hexdigest()}  {name}"
        for name, data in releases.read_files(releases.PINNED, "tests/*/golden/*").items()
    ]
    assert CHECKSUMS.read_text().splitlines() == expected, (
        "on the pinned commit, run: git ls-files 'tests/*/golden/*' | xargs sha256sum "
        f"> {CHECKSUMS.relative_to(ROOT)}"
    )
