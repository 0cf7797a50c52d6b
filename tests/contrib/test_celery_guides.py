"""Celery with the credentials and the variables that the guides print, and no other settings."""

import os
import re
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.rigs.processes.members import MemberCluster, members
from tests.rigs.processes.programs import running, wait_until

pytestmark = pytest.mark.long

GUIDES = Path(__file__).parents[2] / "docs/how-to"
CELERY, DJANGO = "celery.md", "move-off-redis.md"
APPLICATION = """
from celery import Celery

app = Celery("shop", task_send_sent_event=True)


@app.task(name="add")
def add(a, b):
    return a + b
"""
SEND = """
from celery import chord
from shop import add, app

with app.connection() as connection:
    events = []
    receiver = app.events.Receiver(connection, {"task-sent": events.append})
    with receiver.consumer_context(wakeup=False) as (listener, *_):
        assert add.delay(1, 2).get(timeout=60) == 3
        assert not app.amqp._event_dispatcher._outbound_buffer
        while not events:
            listener.drain_events(timeout=60)
assert chord([add.s([1], [2])], add.s([3])).delay().get(timeout=60) == [[1, 2], 3]
"""
PING = """
assert app.control.ping(limit=1, timeout=60)
"""
REFUSED_PING = """
try:
    app.control.ping()
except Exception as error:
    assert "lacks write permission" in str(error), error
else:
    raise AssertionError("remote control is allowed")
"""
USE_DJANGO = """
import django
from django.core.cache import cache
from unisono.contrib.django import SessionStore

django.setup()
with cache.lock("cart"):
    cache.set("cart", "tea")
assert cache.get("cart") == "tea"
SessionStore().create()
"""


def read_recipes(guide: str) -> list[list[str]]:
    """Return the name and the grants of each `unisono auth credentials` in a guide."""
    text = (GUIDES / guide).read_text().replace("\\\n", "")
    recipes = re.findall(r"^unisono auth credentials (\w+) --key-file \S+ (.*)", text, re.MULTILINE)
    return [[name, *grants.split()] for name, grants in recipes]


class Shop:
    def __init__(self, cluster: MemberCluster, directory: Path) -> None:
        self._cluster, self._directory = cluster, directory
        guide = (GUIDES / CELERY).read_text()
        exports = re.findall(r"^export (CELERY\w+)=(.*)", guide, re.MULTILINE)
        self._variables = os.environ | dict(exports) | {"UNISONO_URL": f"{cluster.url}?timeout=60"}

    def prepare(self, guide: str, recipe: int = 0) -> dict[str, str]:
        """Issue the credentials of a recipe, and return the environment of a process."""
        name, *grants = read_recipes(guide)[recipe]
        credentials = self._cluster.issue(f"{Path(guide).stem}-{name}", *grants)
        return self._variables | {"UNISONO_CREDENTIALS": str(credentials)}

    def run(self, variables: dict[str, str], program: str) -> None:
        command = sys.executable, "-c", program
        subprocess.run(command, cwd=self._directory, env=variables, check=True)


@pytest.fixture
def shop(tmp_path: Path) -> Iterator[Shop]:
    (tmp_path / "shop.py").write_text(APPLICATION)
    settings = re.findall(r"```python\n(.*?)```", (GUIDES / DJANGO).read_text(), re.DOTALL)[0]
    (tmp_path / "settings.py").write_text(f"SECRET_KEY = 'key'\n{settings}")
    with members(1) as cluster:
        yield Shop(cluster, tmp_path)


def test_guides_credentials_and_variables_are_enough(shop: Shop, tmp_path: Path) -> None:
    """`shop.py` does not read Django's settings, so only the loader names the transport."""
    plain, log = shop.prepare(CELERY), tmp_path / "worker.log"
    django = {"DJANGO_SETTINGS_MODULE": "settings"}
    options = "-Psolo", "-lINFO", "--task-events", "--without-mingle"
    worker = sys.executable, "-m", "celery", "-A", "shop", "worker", *options
    with running(*worker, cwd=tmp_path, env=plain, log=log):
        wait_until(lambda: "ready." in log.read_text(), log=log)
        shop.run(plain, SEND + PING)
        shop.run(shop.prepare(DJANGO) | django, SEND + PING + USE_DJANGO)
        shop.run(shop.prepare(DJANGO, 1) | django, SEND + REFUSED_PING + USE_DJANGO)
