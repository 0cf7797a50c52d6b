"""Run the code samples from the how-to on replicated objects."""

import asyncio
import re
import time
import urllib.error
import urllib.request
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import pytest

from tests.system.examples.program import SECONDS_MAX, Program
from unisono.cli.demo.local_cluster import free_network
from unisono.testing import Cluster

PAGE = Path(__file__).resolve().parents[3] / "docs" / "how-to" / "share-objects.md"


def code_with(word: str) -> str:
    """Return the only code block that contains `word`."""
    (code,) = (
        code
        for code in re.findall(r"```python\n(.*?)```", PAGE.read_text(), re.DOTALL)
        if word in code
    )
    return str(code)


def run_async_code(code: str, names: dict[str, Any]) -> Any:
    """Return a coroutine that runs `code`, which may use `await`, and returns its locals."""
    lines = "".join(f"    {line}\n" for line in code.splitlines())
    exec(f"async def steps():\n{lines}    return locals()\n", names)  # noqa: S102  # trusted input
    return names["steps"]()


@pytest.mark.long
def test_carts_sample_shares_state_between_three_processes(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    script = tmp_path / "carts.py"
    code = code_with("all three:").replace("127.0.0.1", f"{free_network(1)}1")
    script.write_text(code)
    with ExitStack() as stack:
        programs = [stack.enter_context(Program(str(script), str(each))) for each in (1, 2, 3)]
        for program in programs:
            program.expect("all three: ['customer 1', 'customer 2', 'customer 3']")


@pytest.mark.long
def test_blocking_sample_shares_one_counter(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    script, network = tmp_path / "visits.py", free_network(1)
    code = code_with("make_server").replace("127.0.0.1", f"{network}1")
    script.write_text(code)
    with ExitStack() as stack:
        for each in (1, 2, 3):
            stack.enter_context(Program(str(script), str(each)))
        answers = [fetch(f"http://{network}1:{8000 + each}/") for each in (1, 2, 3, 1)]
    assert answers == [f"You are visitor {number}\n" for number in (1, 2, 3, 4)]


def fetch(address: str) -> str:
    """Fetch `address`, retrying until the server is up."""
    end = time.monotonic() + SECONDS_MAX
    while True:
        try:
            with urllib.request.urlopen(address, timeout=SECONDS_MAX) as answer:
                return str(answer.read().decode())
        except urllib.error.URLError:
            if time.monotonic() > end:
                raise
            time.sleep(0.02)


def test_samples_of_the_page_on_locks_work(capsys: pytest.CaptureFixture[str]) -> None:
    cluster, page = Cluster(1), PAGE.with_name("use-locks.md").read_text()
    names: dict[str, Any] = {}
    exec("".join(re.findall(r"```python\n(.*?)```", page, re.DOTALL)), names)  # noqa: S102  # trusted

    async def main() -> None:
        cluster.start_members()
        async with cluster.connect(1) as node:
            assert [await names["next_invoice"](node) for _ in range(2)] == [1, 2]
            lock = node.lock("jobs/1")
            await lock.acquire()
            for name in ("read_prices", "render", "clear_jobs"):
                await names[name](node)
            await asyncio.wait_for(lock.lost(), 3)  # the next renewal reports the break
            assert not lock.is_held
            lock.release()
            with pytest.raises(TimeoutError):
                await asyncio.wait_for(
                    asyncio.gather(
                        names["campaign"](node, asyncio.Event().wait), names["route"](node)
                    ),
                    1,
                )

    cluster.run(main())
    output = capsys.readouterr().out
    for text in ("jobs/1 exclusive", "send requests to http://10.0.0.1:8000"):
        assert text in output
