"""A few seeds of the socket fuzzer, and the inputs with which it has stopped a program."""

from collections.abc import Callable
from contextlib import closing
from functools import partial
from pathlib import Path
from random import Random

import pytest

from tests.system.listeners import fuzz, listeners
from tests.system.listeners.listeners import Start

pytestmark = pytest.mark.long


@pytest.mark.parametrize(
    ("program", "seed"),
    [
        (fuzz.unisonod, 0),
        (fuzz.unisonod, 7),
        (fuzz.member, 0),
        (fuzz.aisd, 0),
        (fuzz.fenced, 0),
        (fuzz.metrics, 0),
        (fuzz.view, 0),
    ],
    ids=["unisonod-shm", "unisonod-socket", "member", "aisd", "fenced", "metrics", "view"],
)
def test_program_survives_mutated_conversations(
    program: Callable[[int, int], object], seed: int
) -> None:
    program(seed, 15)


@pytest.mark.parametrize(
    ("start", "name"),
    [(listeners.member, "probe"), (partial(listeners.exporter, command="metrics"), "http")],
    ids=["member", "metrics"],
)
def test_content_length_of_5000_digits_is_a_bad_request(
    tmp_path: Path, start: Start, name: str
) -> None:
    """Up to 0.15, h11 raises ValueError for it."""
    with start(tmp_path) as program:
        listener = program.listeners[name]
        (request,) = listener.script(Random(0))
        with closing(listener.connect()) as channel:
            channel.send(request.replace(b"Length: 0", b"Length: " + b"1" * 5_000))
            assert channel.wait_closed().startswith(b"HTTP/1.1 400 ")
        program.serve_good_client()
    assert not listeners.TROUBLE.search(program.log.read_text())
