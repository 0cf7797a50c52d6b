"""Requests of each kind, changed at random, of programs that are admitted (AT-50).

No error escapes, all nodes come to the same, and no program gets more than its quota.
"""

from random import Random
from typing import Any

import pytest

from tests.ais.services.cluster import Cluster, Program
from tests.ais.services.samples import mutated
from tests.ais.services.test_random import FEW, OPENING, Knowledge, check_limits, check_locks
from unisono.ais._services.state import State
from unisono.ais._wire.messages import encode_message
from unisono.ais._wire.objects import Settings

KINDS = sorted(State()._handlers, key=lambda kind: kind.__name__)
BLOCK = 500
"""Requests to one cluster, which begins anew for the next ones."""
VARIANTS = 5
"""Of one request."""


def ask(program: Program, known: Knowledge, request: Any, body: bytes) -> None:
    sequence = program.send(body)
    assert sequence in program.responses or sequence in pending(program)
    known.learn(request, program.response(sequence))


def pending(program: Program) -> Any:
    connection = program.cluster.states[0].connections.get(program.ident)
    return connection.pending if connection else ()


def attack(kind: Any, seed: str, count: int) -> None:
    """So many requests of this kind, each a function of the seed."""
    random = Random(seed)
    cluster = Cluster(Settings(limits=FEW))
    programs = {
        cluster.connect(node, uid): Knowledge(random) for node, uid in ((1, 1001), (2, 1002))
    }
    for program, known in programs.items():
        for request in OPENING:
            ask(program, known, request, encode_message(request))
    for _ in range(count // VARIANTS):
        program = random.choice(list(programs))
        known = programs[program]
        request = known.request_of(kind, cluster.now, program.sequence)
        message = encode_message(request)
        for _ in range(VARIANTS):
            ask(program, known, request, mutated(message, random))
    cluster.check()
    check_limits(cluster.states[0])
    check_locks(cluster.states[0])


@pytest.mark.parametrize("count", [100, pytest.param(100_000, marks=pytest.mark.slow)])
@pytest.mark.parametrize("kind", KINDS, ids=lambda kind: kind.__name__)
def test_at_50_requests_when_changed_at_random_then_nodes_agree_and_limits_hold(
    kind: Any, count: int
) -> None:
    for start in range(0, count, BLOCK):
        attack(kind, f"{kind.__name__} {start}", min(BLOCK, count))
