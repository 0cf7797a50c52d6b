"""A forked child must leave its parent's objects and data directory alone."""

import signal
from pathlib import Path

import pytest

from tests.store.embedded.cluster import unique_addresses
from tests.support import forked

FORKING = """
import asyncio, os, signal, sys
from concurrent.futures import ThreadPoolExecutor
from tests.support.forked import exit_in_child
import unisono
from unisono import Dict

async def write(carts):
    await carts.set("child", 1)

async def main(listen, data_dir):
    serve = [f"unix:{data_dir}.sock"]
    async with unisono.embedded("test", listen=listen, data_dir=data_dir, serve=serve) as node:
        carts = await node.open("carts", Dict)
        if not await carts.count():
            await carts.set("ann", 1)
            lock = await node.lock("job").acquire()
            if not (child := os.fork()):
                with ThreadPoolExecutor() as pool:  # a loop of its own must not reach the member
                    error = pool.submit(asyncio.run, write(carts)).exception()
                os._exit("member belongs to the parent" not in str(error))
            assert os.waitpid(child, 0)[1] == 0
            child = os.fork()
            if not child:
                assert not lock.is_held
                try:
                    carts.set("child", 1)
                except unisono.UsageError as error:
                    assert "after fork()" in str(error), error
                    sys.exit(7)  # leave the `with` block normally
            assert os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]) == 7
            assert os.path.exists(f"{data_dir}.sock") and os.path.exists(f"{data_dir}/owner.sock")
            await lock.check()
            await carts.set("bob", 2)
            os.kill(os.getpid(), signal.SIGKILL)
        print(*[key async for key, _ in carts.items()])

asyncio.run(exit_in_child(main(*sys.argv[1:])))
"""


@pytest.mark.long
def test_forked_child_does_not_destroy_the_log(
    tmp_path: Path,
) -> None:
    """SQLite deletes its WAL when a database is closed, even by a forked child."""
    script = tmp_path / "forking.py"
    script.write_text(FORKING)
    killed, again = (forked.run(script, *unique_addresses(1), tmp_path / "c") for _ in range(2))
    assert killed.returncode == -signal.SIGKILL, killed.stderr
    assert again.stdout.split() == ["ann", "bob"], again.stderr
