"""Run the code samples from the how-to on replicated objects."""

import ast
import asyncio
import re
import subprocess
from pathlib import Path
from typing import Any

import pytest

import unisono
from tests.store.programs.host import SECONDS_MAX, WebHost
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


@pytest.mark.long
def test_first_samples_share_state_between_processes(tmp_path: Path) -> None:
    def run(word: str) -> str:
        program = host.start("-c", code_with(word), stdout=subprocess.PIPE)
        output, _ = program.communicate(timeout=SECONDS_MAX)
        assert program.returncode == 0
        return str(output)

    with WebHost(tmp_path) as host:
        host.start_member()
        assert run("carts:") == "carts: ['ann']\n"
        assert [run("visitor") for _ in range(2)] == [f"You are visitor {n}\n" for n in (1, 2)]


def test_sample_of_methods_works_and_operators_fail() -> None:
    cluster = Cluster(1)
    code = compile(code_with("online.add"), PAGE, "exec", ast.PyCF_ALLOW_TOP_LEVEL_AWAIT)

    async def main() -> None:
        cluster.start_members()
        async with cluster.connect(1) as node:
            names: dict[str, Any] = {"cluster": node, "unisono": unisono}
            await eval(code, names)  # noqa: S307  # the manual
            for empty in names["codes"], names["online"]:
                assert empty
                for use in len, iter, lambda each: each["ann"], lambda each: "ann" in each:
                    with pytest.raises(TypeError):
                        use(empty)

    cluster.run(main())


def test_samples_of_the_page_on_locks_work(capsys: pytest.CaptureFixture[str]) -> None:
    cluster, page = Cluster(1), PAGE.with_name("use-locks.md").read_text()
    names: dict[str, Any] = {}
    exec("".join(re.findall(r"```python\n(.*?)```", page, re.DOTALL)), names)  # noqa: S102  # trusted

    async def main() -> None:
        cluster.start_members()
        async with cluster.connect(1) as node:
            assert [await names["next_invoice"](node) for _ in range(2)] == [1, 2]
            held = await node.lock("jobs/1").acquire()
            for name in ("read_prices", "render", "clear_jobs"):
                await names[name](node)
            await asyncio.wait_for(held.lost(), 3)  # the next renewal reports the break
            assert not held.is_held
            held.release()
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
