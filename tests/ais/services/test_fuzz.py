"""Fuzz tests with mutated requests of every type from admitted clients (AT-50).

No exception may escape, the replicas must agree, and no client may exceed its quota.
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
"""The number of requests after which a new cluster is used."""
VARIANTS = 5
"""The number of mutations of each request."""


def ask(program: Program, known: Knowledge, request: Any, body: bytes) -> None:
    sequence = program.send(body)
    assert sequence in program.responses or sequence in pending(program)
    known.learn(request, program.response(sequence))


def pending(program: Program) -> Any:
    connection = program.cluster.states[0].connections.get(program.ident)
    return connection.pending if connection else ()


def attack(kind: Any, seed: str, count: int) -> None:
    """Send `count` mutated requests of one type, determined by `seed`."""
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
def test_at_50_mutated_requests_keep_replicas_equal_and_within_quota(kind: Any, count: int) -> None:
    for start in range(0, count, BLOCK):
        attack(kind, f"{kind.__name__} {start}", min(BLOCK, count))
