"""Every way of naming a cluster accepts the same URLs. `hosted` adds Django, tooz and Patroni."""

import os
import subprocess
import sys
import tomllib
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest
from celery import Celery

import unisono
from tests.contrib.url_table import check_urls
from unisono import blocking
from unisono.cli.main import main
from unisono.contrib._common import find_connection
from unisono.store.client.url import SCHEME, resolve_url
from unisono.testing import Store

TRANSPORT = "unisono.contrib.celery:Transport"
COMMANDS = [
    "admin locks",
    "admin objects",
    "admin status",
    "auth keyring show",
    "blackbox --request",
    "data get config colour",
    "data watch config",
    "doctor",
    "metrics",
    "status",
]


def use_variable(name: str) -> Callable[[str], object]:
    def use(url: str) -> None:
        if not url.startswith(("unisono:///", "unisono://?")) and url != SCHEME:
            os.environ[name], url = url, SCHEME  # the others refer to the variable themselves
        find_connection(url)

    return use


def use_broker(url: str, **settings: Any) -> object:
    app = Celery(broker=url, set_as_current=False, changes=settings)
    return app.connection_for_write().transport.store.cluster


def use_backend(url: str) -> object:
    return Celery(backend=url, set_as_current=False).backend.store.cluster


@pytest.mark.parametrize(
    ("use", "needs_scheme"),
    [
        pytest.param(unisono.connect, False, id="connect"),
        pytest.param(blocking.connect, False, id="blocking"),
        pytest.param(use_variable("UNISONO_URL"), False, id="variable"),
        pytest.param(use_variable("UNISONO_TEST_URL"), False, id="plugin"),
        pytest.param(lambda url: use_broker(url, broker_transport=TRANSPORT), False, id="broker"),
        pytest.param(use_backend, True, id="backend"),
    ],
)
def test_libraries_accept_the_same_urls(use: Callable[[str], object], needs_scheme: bool) -> None:
    check_urls(use, needs_scheme=needs_scheme)


@pytest.mark.long
@pytest.mark.parametrize("command", COMMANDS)
def test_commands_accept_the_same_urls(command: str, capsys: pytest.CaptureFixture[str]) -> None:
    def use(url: str) -> None:
        try:
            status = main([*command.split(), "--url", url])
        except SystemExit as stop:
            status = stop.code
        assert status
        raise RuntimeError(capsys.readouterr().err)

    # The others limit the whole command instead of each call.
    check_urls(use, ignored=() if command.startswith(("data", "admin locks")) else ("timeout",))


def test_arguments_override_the_query() -> None:
    url = "unisono://unix:/a?lease=30&timeout=2&credentials=a.pem"
    for timeout in None, 10.0:
        client = blocking.connect(url, lease=20, timeout=timeout, credentials="b.pem")
        assert client._route.destination == (timeout, 20, resolve_url(url, {}), "b.pem")


def test_variable_may_be_the_bare_scheme(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("UNISONO_URL", "unisono://?lease=30")
    monkeypatch.setenv("UNISONO_INSTANCE", "/d")
    url = resolve_url(SCHEME, {})
    assert (url.addresses, url.lease) == (("unix:/d/member.sock",), 30)


def run_celery(directory: Path, *arguments: str) -> tuple[str, set[str]]:
    """Run `celery` with the entry points of this checkout. Return its output and its imports."""
    project = tomllib.loads((Path(__file__).parents[2] / "pyproject.toml").read_text())["project"]
    (metadata := directory / "checkout-0.dist-info").mkdir()
    (metadata / "METADATA").write_text("Name: checkout\nVersion: 0\n")
    target = project["entry-points"]["celery.commands"]["unisono"]
    (metadata / "entry_points.txt").write_text(f"[celery.commands]\nunisono = {target}\n")
    report = "import atexit, sys; atexit.register(lambda: print(*sys.modules, file=sys.stderr))"
    program = f"{report}; from celery.__main__ import main; main()"
    command = sys.executable, "-c", program, *arguments
    result = subprocess.run(command, cwd=directory, capture_output=True, text=True)
    assert result.returncode == 0, result.stderr
    return result.stdout, {name for name in result.stderr.split() if name.startswith("unisono")}


@pytest.mark.long
def test_celery_command_needs_only_the_url(tmp_path: Path) -> None:
    with Store() as store, store.connect_blocking(timeout=60) as client:
        run_celery(tmp_path, "-b", f"unisono://{store.url}?timeout=60", "call", "add")
        assert client.open("celery/queue/celery", blocking.Queue).count() == 1


@pytest.mark.long
def test_celery_command_loads_no_client_for_other_brokers(tmp_path: Path) -> None:
    output, modules = run_celery(tmp_path, "--help")
    assert "unisono" not in output
    assert modules == {
        "unisono",
        "unisono.contrib",
        "unisono.contrib._celery",
        "unisono.contrib._celery.command",
    }
