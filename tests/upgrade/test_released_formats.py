"""The formats of each release stay supported, and their recordings stay as they are.

Each product's own tests, and `test_recordings`, compare this tree with the recordings. These tests
prevent a change from passing those by recording the format again, or by dropping its level.
"""

import re
from hashlib import sha256
from itertools import accumulate
from pathlib import Path

import pytest

from tests.support.golden import ADVICE, MANIFESTS, ROOT, read_manifests
from tests.upgrade import releases
from tests.upgrade.freeze import LEVELS, VERSIONS
from unisono._base.version import VERSION

OLDEST = (0, 5, 0)
"""The oldest release whose formats this tree supports."""
RELEASED = read_manifests()
EXTENSIBLE = ("status-level-*.txt", "blackbox-*-events.txt")
"""The recordings to which lines may be appended, because readers ignore unknown entries."""
each_release = pytest.mark.parametrize("release", RELEASED)


def test_every_release_is_frozen() -> None:
    """The tree has the version of the latest release until the next one is made."""
    headings = re.findall(r"(?m)^## (\d+\.\d+\.\d+)", (ROOT / "CHANGELOG.md").read_text())
    announced = [each for each in headings if tuple(map(int, each.split("."))) >= OLDEST]
    recorded = [path.name for path in Path(__file__).with_name("golden").iterdir()]
    assert {VERSION, *announced, *recorded} <= RELEASED.keys(), (
        "restore the missing manifest or, for a new release, run `python -m tests.upgrade.freeze`"
    )


def test_public_names_are_those_of_the_latest_release() -> None:
    """Otherwise the names that this release has added would be unprotected."""
    records = Path(__file__).with_name("public_names").iterdir()
    assert all(
        path.read_text().startswith(f"# The names of release {VERSION}.") for path in records
    ), "for a new release, run `python -m tests.upgrade.public_names`"


@each_release
def test_released_levels_are_supported(release: str) -> None:
    for name, (low, high) in RELEASED[release]["levels"].items():
        assert all(map(LEVELS[name].supports, (low, high))), (
            f"{name}: levels {low} to {high} of release {release} must stay supported"
        )


@each_release
def test_versions_that_are_not_negotiated_are_unchanged(release: str) -> None:
    for name, released in RELEASED[release]["versions"].items():
        assert VERSIONS[name] == released, f"{name}: {release} refuses version {VERSIONS[name]}"


@each_release
def test_released_recordings_are_unchanged(release: str) -> None:
    for name, digest in RELEASED[release]["sha256"].items():
        path = ROOT / name
        assert path.exists(), f"restore {path}: it is part of release {release}"
        data = path.read_bytes()
        is_extensible = any(map(path.match, EXTENSIBLE))
        candidates = accumulate(data.splitlines(keepends=True)) if is_extensible else [data]
        assert digest in (sha256(each).hexdigest() for each in candidates), f"{path}: {ADVICE}"


@pytest.mark.slow
def test_manifests_are_those_of_the_pinned_commit() -> None:
    """A manifest cannot be rewritten together with the recordings that it protects."""
    version = releases.from_commit(releases.PINNED).version
    recordings = releases.read_files(releases.PINNED, "tests/*/golden/*")
    assert RELEASED[version]["sha256"].keys() == recordings.keys()
    for name, data in recordings.items():
        assert RELEASED[version]["sha256"][name] == sha256(data).hexdigest(), name
    if releases.PINNED != releases.RELEASE_0_5:  # which had no manifest
        name = str(MANIFESTS.relative_to(ROOT) / f"{version}.toml")
        assert releases.read_files(releases.PINNED, name) == {name: (ROOT / name).read_bytes()}
