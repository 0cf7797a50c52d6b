"""Take each limit in the manual to its value, and far past it."""

import asyncio
import re
from pathlib import Path

import pytest

import unisono
from tests.limits.checks import Row, Scene, run
from tests.limits.table import BLOCK, TABLE
from tests.support.allocations import allocating_less_than
from unisono import blocking
from unisono._base.limits import KIB, MIB
from unisono.testing import Store

TESTS = Path(__file__).parents[1]
UNITS = {"": 1, " KiB": KIB, " MiB": MIB, " GiB": 1_024 * MIB}
ROWS = {name: rows if isinstance(rows, tuple) else (rows,) for name, rows in TABLE.items()}


def read_manual() -> list[tuple[str, str]]:
    """Return the resource, without markup and remarks, and the limit of each row."""
    page = (TESTS.parent / "docs/reference/limits.md").read_text()
    page = re.sub(r"\[([^]]*)\]\([^)]*\)", r"\1", page).replace("`", "")
    rows = re.findall(r"(?m)^\| (?!Resource )(.*?) \| (.*?) \|", page)
    return [(resource.partition(" (")[0], limit) for resource, limit in rows]


def test_table_has_the_rows_and_figures_of_the_manual() -> None:
    manual = read_manual()
    assert sorted(resource for resource, _ in manual) == sorted(TABLE)
    for resource, limit in manual:
        found = re.findall(r"(\d[\d,.]*)( [KMG]iB)?", limit.replace("One hour", "3600 s"))
        shown = {float(number.replace(",", "")) * UNITS[unit] for number, unit in found}
        for row in ROWS[resource]:
            assert {*row.figures, *([row.value] if row.is_shown else ())} <= shown, resource


@pytest.mark.parametrize(
    "row",
    [
        pytest.param(
            row,
            id=re.sub(r"\W+", "_", name.lower()) + (f"_{number}" if len(rows) > 1 else ""),
            marks=[getattr(pytest.mark, row.mark)] if row.mark else [],
        )
        for name, rows in ROWS.items()
        for number, row in enumerate(rows, 1)
    ],
)
def test_limit(row: Row, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    row.run(tmp_path, monkeypatch)


def test_oversized_call_fails_among_others(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    async def check(scene: Scene) -> None:
        items, large = scene.items, (BLOCK,) * 5_000
        first, *refused, last = await asyncio.gather(
            items.increment("count"),
            items.set("key", large),
            items.update({"key": large}),
            items.transaction(put={"key": large}),
            scene.jobs.put(large),
            (await scene.client.open("set", unisono.Set)).add(large),
            items.increment("count"),
            return_exceptions=True,
        )
        assert (first, last) == (1, 2)
        assert [getattr(each, "code", each) for each in refused] == [unisono.CsError.TOO_BIG] * 5

    run(check, tmp_path, monkeypatch)


def test_oversized_blocking_call_raises() -> None:
    with Store() as store:
        items = store.connect_blocking().open("items", blocking.Dict)
        with pytest.raises(unisono.ClusterError, match="too large"):
            items.set("key", [BLOCK] * 5_000)
        assert items.increment("count") == 1


def test_repeated_key_is_fetched_once(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    async def check(scene: Scene) -> None:
        await scene.items.set("key", BLOCK)
        with allocating_less_than(16 * MIB):
            assert await scene.items.get_many(["key", "missing"] * 5_000) == {"key": BLOCK}

    run(check, tmp_path, monkeypatch)
