"""The files of releases before 0.5.0 are refused by version, and not one byte of them changes.

Each `golden/files-*.xz` has a backup and the data directory of a member, as that release wrote
them. tests/upgrade also runs the members, daemons and clients of 0.4.0.
"""

import lzma
from collections.abc import Iterator
from pathlib import Path

import pytest
from msgspec import msgpack

from tests.store.formats.recorder import GOLDEN
from tests.support.file_tree import read_tree
from unisono import StorageError, admin
from unisono.cli.admin import command
from unisono.testing import Cluster

REFUSALS = {
    "0.3.0": ("storage format level 3", "storage format level 2"),
    "0.4.0": ("uses format level 3", "uses format level 3"),
}
"""What the errors say about the directory and the backup of each release."""


@pytest.fixture(params=REFUSALS)
def release(request: pytest.FixtureRequest) -> str:
    return str(request.param)


@pytest.fixture
def root(release: str, tmp_path: Path) -> Iterator[Path]:
    """Provide a directory with `data` and `backup`, which the test must leave as it is."""
    files = msgpack.decode(lzma.decompress((GOLDEN / f"files-{release}.xz").read_bytes()))
    (tmp_path / "backup").write_bytes(files.pop("backup"))
    (tmp_path / "data").mkdir(mode=0o700)
    for name, data in files.items():
        (tmp_path / "data" / name).write_bytes(data)
    before = read_tree(tmp_path)
    yield tmp_path
    assert read_tree(tmp_path) == before


def test_member_refuses_the_directory(release: str, root: Path) -> None:
    cluster = Cluster(1)

    async def main() -> None:
        with pytest.raises(StorageError, match=f"^version mismatch: .* {REFUSALS[release][0]},"):
            async with cluster.member(1, data_dir=root / "data") as member:
                await member.ready()

    cluster.run(main())


def test_library_refuses_the_backup(release: str, root: Path) -> None:
    with pytest.raises(StorageError, match=f"^version mismatch: .* {REFUSALS[release][1]},"):
        admin.restore_backup(root / "backup", root / "restored")


@pytest.mark.parametrize(
    "line",
    [
        "status data",
        "verify data",
        "verify backup",
        "show data dict",
        "show backup dict",
        "backup data copy",
        "restore --yes backup restored",
        "force-new-cluster --yes data",
        "force-new-cluster --yes --salvage data",
    ],
)
def test_command_prints_one_refusal(
    root: Path, line: str, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.chdir(root)
    assert command.run(line.split()) == 1
    (error,) = capsys.readouterr().err.splitlines()
    assert error.startswith("unisono admin: version mismatch: ")
