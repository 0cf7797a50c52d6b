"""Fuzz tests with mutated requests of every type from admitted clients (AT-50).

No exception may escape, the replicas must agree, and no client may exceed its quota.
"""

from random import Random
from typing import Any

import pytest

from tests.ais.services.cluster import Client, ReplicaPair
from tests.ais.services.samples import mutated
from tests.ais.services.test_random import (
    OPEN_REQUESTS,
    SMALL_LIMITS,
    RequestGenerator,
    check_limits,
    check_locks,
)
from tests.support.cases import in_one_test
from unisono.ais.services.state import State
from unisono.ais.wire.messages import encode_message
from unisono.ais.wire.objects import Settings

KINDS = sorted(State()._handlers, key=lambda kind: kind.__name__)
VARIANTS = 5
"""The number of mutations of each request."""


def ask(client: Client, known: RequestGenerator, request: Any, body: bytes) -> None:
    sequence = client.send(body)
    assert sequence in client.responses or sequence in pending(client)
    known.learn(request, client.response(sequence))


def pending(client: Client) -> Any:
    connection = client.cluster.states[0].connections.get(client.ident)
    return connection.pending if connection else ()


def attack(kind: Any, seed: str, count: int) -> None:
    """Send `count` mutated requests of one type, determined by `seed`."""
    random = Random(seed)
    cluster = ReplicaPair(Settings(limits=SMALL_LIMITS))
    clients = {
        cluster.connect(node, uid): RequestGenerator(random) for node, uid in ((1, 1001), (2, 1002))
    }
    for client, known in clients.items():
        for request in OPEN_REQUESTS:
            ask(client, known, request, encode_message(request))
    for _ in range(count // VARIANTS):
        client = random.choice(list(clients))
        known = clients[client]
        request = known.request_of(kind, cluster.now, client.sequence)
        message = encode_message(request)
        for _ in range(VARIANTS):
            ask(client, known, request, mutated(message, random))
    cluster.check()
    check_limits(cluster.states[0])
    check_locks(cluster.states[0])


@pytest.mark.long
@in_one_test("kind", KINDS)
def test_at_50_mutated_requests_keep_replicas_equal_and_within_quota(kind: Any) -> None:
    attack(kind, kind.__name__, 20)
