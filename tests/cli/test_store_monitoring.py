"""Tests of `status`, `doctor`, `view` and `metrics` with real members of every kind."""

import json
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest

from tests.cli.browser import open_page
from tests.cli.monitored_store import run_store
from tests.cli.scrapes import read_values
from tests.rigs.processes.members import SECONDS_MAX, command, member
from tests.rigs.processes.programs import running, wait_until
from tests.store.embedded.cluster import unique_addresses
from unisono import Dict, blocking
from unisono.store.wire.addresses import OWNER_SOCKET

PATIENTLY = f"--timeout={SECONDS_MAX}"


@pytest.fixture(autouse=True)
def _private_environment(
    tmp_path_factory: pytest.TempPathFactory, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("XDG_RUNTIME_DIR", str(tmp_path_factory.mktemp("r")))
    monkeypatch.setenv("UNISONO_URL", "unix:")
    for name in ("UNISONO_INSTANCE", "UNISONO_KEY"):
        monkeypatch.delenv(name, raising=False)


def read_status(*options: str | Path) -> Any:
    return json.loads(command("status", "--json", "--seconds=0", PATIENTLY, *options).stdout)


def await_output(text: str, *arguments: str | Path) -> "subprocess.CompletedProcess[str]":
    return wait_until(lambda: text in (result := command(*arguments)).stdout and result)


@contextmanager
def follow(*arguments: str | Path) -> Iterator[Iterator[str]]:
    """Run a command in the background, and yield its output."""
    with running(
        "-m", "unisono", *arguments, fork=True, stdout=subprocess.PIPE, text=True
    ) as child:
        yield child.stdout


@pytest.mark.long
def test_wrong_locations_are_errors(tmp_path: Path) -> None:
    missing = f"--url=unix:{tmp_path}/missing"
    status, doctor, metrics = (command(each, missing) for each in ("status", "doctor", "metrics"))
    assert status.returncode == doctor.returncode == metrics.returncode == 1
    assert "Cannot query the member" in status.stderr
    assert "unisonod" not in status.stderr + doctor.stdout
    assert read_values(metrics.stdout) == {("unisono_up",): 0, ("unisono_store_up",): 0}
    assert "needs the URL" in command("status", "--credentials=x", "--instance", tmp_path).stderr
    assert command("status", "--instance", tmp_path).returncode == 1
    assert not [*tmp_path.iterdir()]


@pytest.mark.long
@pytest.mark.parametrize(
    "words", ["status", "doctor", "admin members", "auth keyring use", "blackbox", "data get x"]
)
def test_malformed_url_is_bad_usage(words: str) -> None:
    result = command(*words.split(), "--url=redis://a", "--json")
    assert result.returncode == 2
    assert "invalid URL" in json.loads(result.stdout)["error"]


@pytest.mark.long
def test_remote_tools_show_only_readable_names(tmp_path: Path) -> None:
    with run_store(tmp_path, 1) as store, store.connect() as client:
        client.open("secret-data", Dict).set("a", 1)
        for name in "public/mail", "secret-mail":
            client.open(name, blocking.Queue).put("job")
        with client.lock("public/job"), client.lock("secret-job"):
            text = await_output("healthy", "status", *store.options)
            status = read_status(*store.options)
            page = store.scrape()
            values = read_values(client.admin.metrics())
    assert text.returncode == 0
    assert "public/job  0        billing on 127." in text.stdout
    assert "1 not listed" in text.stdout
    assert "secret" not in text.stdout + json.dumps(status)
    assert not [name for name in ("secret", "public", "billing") if name in page]
    assert (values["unisono_store_objects",], values["unisono_store_locks",]) == (3, 2)
    assert [*status["store"]["queues"]] == ["public/mail"]
    assert read_values(page)["unisono_store_ready_jobs",] == 2
    assert values["unisono_store_queue_ready_jobs", "secret-mail"] == 1
    assert values["unisono_store_disk_write_seconds_count",] > 0


@pytest.mark.long
@pytest.mark.parametrize(
    ("options", "hosts"),
    [
        ("--probe=127.0.0.1:0", []),
        ("--probe=0.0.0.0:0", []),
        ("--probe=127.0.0.1:0 --probe-queue-names", ["localhost", "example.com"]),
    ],
)
def test_probe_names_queues_only_on_request(options: str, hosts: list[str]) -> None:
    with (
        member(*options.split()) as running,
        blocking.connect("unix:", timeout=SECONDS_MAX) as client,
    ):
        client.open("invoices", blocking.Queue).put("job")
        pages = {x: running.probe("/metrics", Host=x)[1] for x in ("localhost", "example.com")}
    assert all("unisono_store_ready_jobs 1" in page for page in pages.values())
    assert [host for host, page in pages.items() if "invoices" in page] == hosts


@pytest.mark.long
def test_member_beside_a_daemon(instance: Path) -> None:
    with blocking.connect(instance, timeout=SECONDS_MAX) as client:
        assert "unisono_store" not in client.admin.metrics()
        assert "store" not in read_status("--instance", instance)
        with member("--daemon", "--instance", instance):
            assert "unisono_store_up 1" in client.admin.metrics()
            status = read_status("--instance", instance)
            assert (status["store"]["name"], status["node_id"]) == ("here", 1)
    crashed = await_output("unisono_up 1", "metrics", "--instance", instance)
    assert (crashed.returncode, read_values(crashed.stdout)["unisono_store_up",]) == (1, 0)


@pytest.mark.long
def test_page_shows_the_store_and_its_failure(tmp_path: Path) -> None:
    name = "<img src=x>"
    with (
        member("--probe=127.0.0.1:0", "--probe-queue-names") as running,
        follow("view", "--url=unix:", PATIENTLY) as output,
        open_page(next(output).strip(), tmp_path) as tab,
    ):
        with blocking.connect("unix:", timeout=SECONDS_MAX, lease=60) as client, client.lock(name):
            tab.await_text("#summary", "healthy")
            tab.await_text("#store", "1 of 1 present", name, "unix:")
            client.open("mail", blocking.Queue).put("job")
            tab.await_text("#store-queues", "mail")
            tab.await_text("#store-graphs", "writes", "volume", "dead")
            assert 'ready_jobs{queue="mail"} 1' in running.probe("/metrics")[1]
        assert tab.evaluate("document.images.length") == 0
        running.stop()
        tab.await_text("#summary", "store unknown", "Cannot query the member")
        tab.await_text("#store-age", "s old")
        tab.await_text("#store-members h2", "s old")


@pytest.mark.slow
def test_scrape_explains_a_missing_dependency(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delitem(sys.modules, "unisono._daemon.exposition", raising=False)
    monkeypatch.setitem(sys.modules, "prometheus_client.core", None)
    with member("--probe=127.0.0.1:0") as running:
        status, text = running.probe("/metrics")
    assert status == 503
    assert "pip install prometheus-client" in text


@pytest.mark.slow
def test_tools_reach_an_embedded_member(tmp_path: Path) -> None:
    option = f"--url=unix:{tmp_path}/s"
    cluster = blocking.embedded("shop", data_dir=tmp_path / "data", serve=[f"unix:{tmp_path}/s"])
    with cluster, cluster.lock("nightly"):
        assert await_output("healthy", "status", option).stdout.count("nightly") == 1
        await_output("unisono_store_locks 1", "metrics", option)
        assert await_output("nightly", "doctor", option)
        with follow("status", "--watch", option) as output:
            assert any("nightly" in line for line in output)


@pytest.mark.slow
def test_doctor_explains_why_a_new_cluster_does_not_form(tmp_path: Path) -> None:
    peers = unique_addresses(2)
    first, second = (
        f"--data-dir={tmp_path}/data{index} --listen={peer} "
        f"--peers={','.join(peers)} --key-file={tmp_path}/key{index} "
        f"--serve=unix:{tmp_path}/{index}".split()
        for index, peer in enumerate(peers)
    )
    with member(*first) as running, member(*second):
        doctor = await_output("the same key", "doctor", "--url", running.address)
    assert f"{peers[1]} is absent" in doctor.stdout


NEEDS_MAJORITY = pytest.mark.xfail(
    reason="without a majority, a member cannot rule out that a TLS client has been revoked",
    raises=AssertionError,
    strict=True,
)


@pytest.mark.slow
@pytest.mark.parametrize("door", ["local", pytest.param("tls", marks=NEEDS_MAJORITY)])
def test_tools_name_the_missing_voters(tmp_path: Path, door: str) -> None:
    with run_store(tmp_path, 3) as store:
        options = store.options if door == "tls" else [f"--url=unix:{tmp_path}/0/{OWNER_SOCKET}"]
        healthy = await_output("healthy", "status", *options)
        assert (healthy.returncode, "missing" in healthy.stdout) == (0, False)
        for index, verdict, state in (
            (2, "degraded", "degraded"),
            (1, "unavailable", "not serving"),
        ):
            store.kill(index)
            absent = f"The voter {store.peers[index]} is absent"
            assert await_output(absent, "status", *options).returncode == 3
            await_output(verdict, "status", *options)
            doctor = await_output(state, "doctor", *options)
            assert (doctor.returncode, absent in doctor.stdout) == (1, True)
            assert "unisonod" not in doctor.stdout and "systemctl" not in doctor.stdout
            assert await_output("absent", "admin", "status", tmp_path / "0").returncode == 3
        await_output('unisono_store_waiting{kind="majority"} 1', "metrics", *options)
        assert "unisono_store_ready 0" in store.scrape()
