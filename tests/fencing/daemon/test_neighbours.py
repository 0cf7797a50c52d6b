"""Tests of the record that other hosts serve the same agents."""

import os
from functools import partial
from pathlib import Path

import pytest

from unisono._base.errors import StorageError
from unisono.fencing.daemon.state_files import NEIGHBOURS_FILE, Neighbours


def test_unreadable_record_is_not_taken_for_a_single_host(tmp_path: Path) -> None:
    """A host that believes it is alone may report another host's VM as off."""
    assert not Neighbours(tmp_path, pytest.fail).exist
    (tmp_path / NEIGHBOURS_FILE).symlink_to(NEIGHBOURS_FILE)
    with pytest.raises(StorageError, match=f"cannot read .*{NEIGHBOURS_FILE}"):
        Neighbours(tmp_path, pytest.fail)


@pytest.mark.parametrize(
    ("names", "identities"),
    [
        (("kvm1", "kvm1.example.org", "kvm1"), 1),
        (("kvm1.example.org", "kvm1", "kvm1.example.org"), 1),
        (("kvm1", "kvm2", "kvm2.example.org"), 2),
        (("kvm.east.example.org", "kvm.west.example.org"), 2),
    ],
)
def test_host_keeps_its_identity_with_or_without_a_domain(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, names: tuple[str, ...], identities: int
) -> None:
    """Any other new name may be that of a clone, which must not reply for the original."""
    seeds = set()
    for name in names:
        monkeypatch.setattr(os, "uname", partial(os.uname_result, ("", name, "", "", "")))
        seeds.add(Neighbours(tmp_path, pytest.fail).seed)
    assert len(seeds) == identities
