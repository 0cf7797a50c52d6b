"""A real member, on a real file system that another program fills."""

from collections.abc import Iterator
from pathlib import Path
from random import Random

import pytest

from tests.rigs.processes.members import SECONDS_MAX, member
from tests.support.cases import one_in
from tests.support.volumes import FORMATS, fill_up, mounted
from unisono import blocking

pytestmark = [pytest.mark.root, pytest.mark.timeout(300)]

KEYS, KEYS_PER_RUN = 1_000, 300


@pytest.fixture(params=one_in(len(FORMATS), FORMATS, pytest.mark.slow))
def volume(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[Path]:
    with mounted(request.param, tmp_path) as top:
        yield top


def test_locks_and_deletions_go_on_after_a_stop_and_a_kill(volume: Path, tmp_path: Path) -> None:
    url, random = f"unix:{tmp_path}/socket", Random(0)
    options = "--data-dir", volume / "data", "--serve", url
    left = {key: random.randbytes(1_000) for key in range(KEYS)}
    for run in ("stop", "kill", "last"):
        with member(*options) as process:
            with blocking.connect(url, timeout=SECONDS_MAX) as client:
                items = client.open("items", blocking.Dict[int, bytes])
                for key, value in left.items() if run == "stop" else ():
                    items.set(key, value)
                fill_up(volume)
                for key in [*left][:KEYS_PER_RUN]:
                    with client.lock("job"):
                        items.delete(key)
                    del left[key]
                assert dict(items.items()) == left
            if run == "kill":
                process.process.kill()
            else:
                status, log = process.stop()
                assert status == 0, log
        fill_up(volume)
