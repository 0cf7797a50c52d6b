"""Run the page on migrating object files, with the build that wrote such files."""

import os
import re
import subprocess
import sys
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import pytest

import unisono
from tests.support.loopback import LOOP
from unisono import StorageError, replicated
from unisono.testing import Cluster

ROOT = Path(__file__).parents[3]
COMMIT = "807397e9"
PAGE = ROOT / "docs" / "how-to" / "migrate-object-files.md"
PEERS = [f"{LOOP}.91.{number}:7000" for number in (1, 2, 3)]
APPLICATION = """
async def fill(node, wait):
    objects = [
        await node.replicated(name, cls, file=f"{name}.db")
        for name, cls in dict(carts=Dict, tags=Set, jobs=Queue, visits=Counter).items()
    ]
    carts, tags, jobs, visits = objects
    await visits.add(2)
    if listen == peers[0]:
        await carts.update({"ann": {"tea": [1, 2.5]}, (1, "b"): b"bytes"})
        await tags.add("red")
        for job in "abc":
            await jobs.put(job)
        await jobs.reserve()
    await wait()


async def wait():
    print("done", flush=True)
    await asyncio.to_thread(sys.stdin.read)


async def main():
    async with unisono.embedded("shop", listen=listen, peers=peers, key_file="../key") as node:
        await globals()[function](node, wait)


import asyncio, sys, unisono

function, listen, *peers = sys.argv[1:]
asyncio.run(main())
"""


def run_old_members(root: Path, function: str) -> None:
    """Call a function in three members, and kill them once all have finished it."""
    with ExitStack() as stack:
        members = []
        for listen in PEERS:
            (root / listen).mkdir(exist_ok=True)
            member = subprocess.Popen(
                [sys.executable, root / "application.py", function, listen, *PEERS],
                cwd=root / listen,
                env=os.environ | {"PYTHONPATH": str(root / "src")},
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
            )
            members.append(stack.enter_context(member))
            stack.callback(member.kill)
        for member in members:
            assert member.stdout.readline() == b"done\n"


@pytest.mark.slow
def test_objects_survive_the_documented_migration(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    export, load = re.findall(r"(?s)```python\n(.*?)```", PAGE.read_text())
    archive = subprocess.check_output(["git", "archive", COMMIT, "src"], cwd=ROOT)
    subprocess.run(["tar", "-x", "-C", tmp_path], input=archive, check=True)
    (tmp_path / "application.py").write_text(export + APPLICATION)
    (tmp_path / "key").touch(0o600)
    (tmp_path / "key").write_bytes(os.urandom(256))
    run_old_members(tmp_path, "fill")
    run_old_members(tmp_path, "export")

    old = tmp_path / PEERS[1]
    monkeypatch.chdir(old)
    files = {path: path.read_bytes() for path in old.iterdir()}
    page: dict[str, Any] = {}
    exec(load, page)  # noqa: S102  # the page is under test
    cluster = Cluster(1)

    async def main() -> None:
        with pytest.raises(StorageError, match="Migrate object files"):
            async with unisono.connect(cluster.process(1), data_dir=old) as node:
                await page["load"](node)
        async with unisono.connect(cluster.process(1), data_dir=tmp_path / "new") as node:
            await page["load"](node)

    cluster.run(main())
    assert {path: path.read_bytes() for path in old.iterdir()} == files
    names = "carts", "tags", "jobs", "visits"
    assert [replicated.read_object(tmp_path / "new", name) for name in names] == [
        {"ann": {"tea": [1, 2.5]}, (1, "b"): b"bytes"},
        ["red"],
        ["a", "b", "c"],
        6,
    ]
