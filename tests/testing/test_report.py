"""Tests for the HTML report of `Cluster.run`."""

import asyncio
import json
import re
from pathlib import Path
from typing import Any

import pytest

from unisono.testing import Cluster


def read_data(page: Path) -> Any:
    (data,) = re.findall(r'id="data">(.*?)</script>', page.read_text(encoding="utf-8"))
    return json.loads(data)


async def split(cluster: Cluster, error: Exception | None = None) -> None:
    cluster.partition([1], [2, 3])
    await asyncio.sleep(1)
    if error:
        raise error


@pytest.mark.parametrize("failover_timeout", [0, 0.4])
def test_report_shows_the_run_without_changing_it(failover_timeout: float, tmp_path: Path) -> None:
    plain, recorded = (Cluster(3, seed=5, failover_timeout=failover_timeout) for _ in range(2))
    plain.run(split(plain))
    recorded.run(split(recorded), report=str(tmp_path / "run.html"))
    data = read_data(tmp_path / "run.html")
    assert data["digest"] == recorded.digest == plain.digest
    assert (data["seed"], data["nodes"], data["verdict"]["name"]) == (5, [1, 2, 3], "")
    assert [band[2] for band in data["bands"]] == ["cut 1 | 2,3"]
    assert data["tokens"]


def test_failed_run_is_reported_with_its_exception(tmp_path: Path) -> None:
    cluster = Cluster(3)
    with pytest.raises(ValueError, match="two leaders"):
        cluster.run(split(cluster, ValueError("two leaders \udc80")), report=tmp_path / "run.html")
    verdict = read_data(tmp_path / "run.html")["verdict"]
    assert verdict["name"] == "ValueError"
    assert verdict["text"].startswith("two leaders")


def test_unwritable_report_fails_before_the_run(tmp_path: Path) -> None:
    cluster = Cluster(3)
    with pytest.raises(FileNotFoundError):
        cluster.run(split(cluster), report=tmp_path / "missing" / "run.html")
    assert cluster.now == 0
