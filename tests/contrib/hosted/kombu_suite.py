"""Run the mixins of kombu's `t/integration/common.py`, which must be on the path, on one broker."""

import os

import common
import pytest
from kombu import Connection

import unisono.contrib.celery  # noqa: F401  # registers the scheme

URL, DEAD_URL = os.environ["BROKER_URL"], os.environ["DEAD_BROKER_URL"]


@pytest.fixture
def options(request: pytest.FixtureRequest) -> dict[str, str]:
    """Keep the messages that a failed test leaves behind from the other tests."""
    return {"global_keyprefix": f"{request.cls.__name__}.{request.node.name}/"}


@pytest.fixture
def connection(options: dict[str, str]) -> Connection:
    return Connection(URL, transport_options=options)


@pytest.fixture
def invalid_connection() -> Connection:
    return Connection(DEAD_URL)


@pytest.fixture
def failover_connection(options: dict[str, str]) -> Connection:
    return Connection([DEAD_URL, URL], transport_options=options)


for name, mixin in vars(common).items():
    if name.startswith(("Base", "Basic")):
        globals()[f"Test{name}"] = type(f"Test{name}", (mixin,), {"PRIORITY_ORDER": "desc"})
