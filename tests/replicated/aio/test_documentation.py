"""What the page about replicated objects says, done as it says it."""

import asyncio
import re
import time
import urllib.error
import urllib.request
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import pytest

import unisono
from tests.system.examples.program import SECONDS_MAX, Program
from unisono._cli.demo.daemons import free_network
from unisono.replicated import Change, Dict
from unisono.testing import Cluster

PAGE = Path(__file__).resolve().parents[3] / "docs" / "how-to" / "share-objects.md"


def code_with(word: str) -> str:
    """The only block of code that has this word."""
    (code,) = (
        code
        for code in re.findall(r"```python\n(.*?)```", PAGE.read_text(), re.DOTALL)
        if word in code
    )
    return str(code)


def take_steps(code: str, names: dict[str, Any]) -> Any:
    """A coroutine that runs code with `await` in it."""
    lines = "".join(f"    {line}\n" for line in code.splitlines())
    exec(f"async def steps():\n{lines}    return locals()\n", names)  # noqa: S102  # our own page
    return names["steps"]()


@pytest.mark.long
def test_first_program_when_run_three_times_then_all_see_all_carts(tmp_path: Path) -> None:
    script = tmp_path / "carts.py"
    code = code_with("all three:").replace("127.0.0.1", f"{free_network(1)}1")
    script.write_text(code.replace("shop.key", str(tmp_path / "shop.key")))
    with ExitStack() as stack:
        programs = [stack.enter_context(Program(str(script), str(each))) for each in (1, 2, 3)]
        for program in programs:
            program.expect("all three: ['customer 1', 'customer 2', 'customer 3']")


@pytest.mark.long
def test_program_without_asyncio_when_run_three_times_then_one_count(tmp_path: Path) -> None:
    script, network = tmp_path / "visits.py", free_network(1)
    code = code_with("make_server").replace("127.0.0.1", f"{network}1")
    script.write_text(code.replace("web.key", str(tmp_path / "web.key")))
    with ExitStack() as stack:
        for each in (1, 2, 3):
            stack.enter_context(Program(str(script), str(each)))
        answers = [ask(f"http://{network}1:{8000 + each}/") for each in (1, 2, 3, 1)]
    assert answers == [f"You are visitor {number}\n" for number in (1, 2, 3, 4)]


def ask(address: str) -> str:
    """What the page says, as soon as there is one."""
    end = time.monotonic() + SECONDS_MAX
    while True:
        try:
            with urllib.request.urlopen(address, timeout=SECONDS_MAX) as answer:
                return str(answer.read().decode())
        except urllib.error.URLError:
            if time.monotonic() > end:
                raise
            time.sleep(0.02)


@pytest.fixture
def names() -> dict[str, Any]:
    """The class of the page."""
    names: dict[str, Any] = {"Change": Change, "__name__": "page"}
    exec(code_with("class Stock"), names)  # noqa: S102  # our own page
    return names


def test_own_class_when_used_as_shown_then_does_what_is_said(names: dict[str, Any]) -> None:
    c = Cluster(1)

    async def main() -> None:
        async with c.connect(1) as node:
            names["node"] = node
            found = await take_steps(code_with("left ="), names)
            assert found["left"] == 1
            stock = found["stock"]
            await stock.order("bob", "coffee")
            with pytest.raises(LookupError, match="coffee is sold out"):
                await stock.order("eve", "coffee")
            assert [name for name, _, _ in stock.orders] == ["ann", "bob"]
            assert (await stock.latest()).count("coffee") == 0

    c.run(main())


def test_locks_leaders_and_changes_when_used_as_shown_then_work(
    names: dict[str, Any], capsys: pytest.CaptureFixture[str]
) -> None:
    c = Cluster(1)
    for word in ("def report", "def follow", "def watch"):
        exec(code_with(word), names)  # noqa: S102  # our own page

    async def main() -> None:
        async with c.connect(1) as node:
            await names["report"](node)
            carts = await node.replicated("carts", Dict)
            await run_for_a_second(names["follow"](node), names["watch"](carts), carts)

    async def run_for_a_second(follow: Any, watch: Any, carts: Dict) -> None:
        tasks = [asyncio.ensure_future(follow), asyncio.ensure_future(watch)]
        await asyncio.sleep(0.5)
        await carts.set("42", "book")
        await asyncio.sleep(0.5)
        for task in tasks:
            assert not task.done()
            task.cancel()
        await asyncio.wait(tasks)

    c.run(main())
    said = capsys.readouterr().out
    assert "only here, with token" in said
    assert "I lead, with token" in said
    assert "42 is now book" in said
    assert unisono.replicated.Dict is Dict
