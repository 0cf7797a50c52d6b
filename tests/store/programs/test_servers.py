"""The example in examples/web_service, and the conformance application, under real servers."""

import json
import os
import re
import shlex
import shutil
import signal
import socket
import subprocess
import sys
import time
from collections.abc import Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import ExitStack, closing
from http.client import HTTPConnection
from pathlib import Path
from typing import Any

import pytest

from tests.rigs.processes.members import MemberCluster, members
from tests.store.programs.host import SECONDS_MAX, WebHost, wait_for
from tests.store.programs.shoppers import VIEWS, Shoppers
from tests.support.loopback import LOOP
from tests.system.forks.test_uwsgi import UWSGI
from unisono import blocking
from unisono.cli.demo.local_cluster import end_lock_delay

EXAMPLE = Path(__file__).parents[3] / "examples" / "web_service"
FRAMEWORKS = ("celery==5.7.0", "django==5.2.20", "fastapi==0.168.5", "flask==3.1.3")
SERVERS = ("uvicorn==0.58.0",)
SHOP = Path(__file__).with_name("shop")
LOCK_GUIDE = Path(__file__).parents[3] / "docs" / "how-to" / "use-locks.md"
GUNICORN = "python -m gunicorn -b {0.address} -w2 --timeout=0 shop:wsgi"
COMMANDS = {
    "gunicorn-sync": GUNICORN,
    "gunicorn-threads": f"{GUNICORN} --threads=4",
    "gunicorn-gevent": f"{GUNICORN} -k gevent",
    "gunicorn-preload": f"{GUNICORN} --preload",
    "gunicorn-gevent-preload": f"{GUNICORN} -k gevent --preload",
    "uwsgi": UWSGI + " --http-socket {0.address} --master -p2 --enable-threads -L -w shop:wsgi"
    " --need-app --hook-master-start 'unix_signal:15 gracefully_kill_them_all'",
    "uvicorn": "python -m uvicorn --host {0.ip} --port {0.port} --workers 2 --no-access-log"
    " --timeout-worker-healthcheck 60 shop:asgi",
}


class Site:
    """A copy of the example on one host. `numbers` holds the count that each visit has returned."""

    def __init__(self, host: WebHost) -> None:
        shutil.copytree(EXAMPLE, host.directory, dirs_exist_ok=True)
        self.host = host
        self.numbers: list[int] = []
        with socket.create_server((f"{LOOP}.79.1", 0)) as probe:
            self.ip, self.port = probe.getsockname()
        self.address = f"{self.ip}:{self.port}"

    def start(self, *arguments: str, program: str = sys.executable) -> None:
        self.server = self.host.start(*arguments, program=program)
        wait_for(self._is_listening)

    def start_gunicorn(self, *options: str) -> None:
        self.start("-m", "gunicorn", "-b", self.address, "-w2", *options, "wsgi_app:app")

    def start_uvicorn(self, *options: str) -> None:
        self.start("-m", "uvicorn", "--host", self.ip, "--port", str(self.port), *options)

    def get(self, path: str) -> Any:
        with closing(HTTPConnection(self.address, timeout=SECONDS_MAX)) as connection:
            connection.request("GET", path)
            return json.loads(connection.getresponse().read())

    def visit(self, path: str = "/") -> int:
        """Make a request, and return the ID of the process that has answered."""
        answer = self.get(path)
        self.numbers.append(answer["visit"])
        return answer["worker"]

    def visit_workers(self, count: int, path: str = "/", old: frozenset[int] = frozenset()):
        """Make concurrent requests until `count` processes outside `old` have answered."""
        workers: set[int] = set()
        with ThreadPoolExecutor(8) as pool:
            wait_for(
                lambda: (
                    workers.update(pool.map(self.visit, [path] * 16)) or len(workers - old) >= count
                )
            )
        return frozenset(workers - old)

    def begin_slow_visit(self, pool: ThreadPoolExecutor, seconds: float) -> Future[int]:
        """Return once the handler has begun to block, which leaves a gap in the numbers."""
        slow = pool.submit(self.visit, f"/?seconds={seconds}")
        wait_for(lambda: self.visit() and (slow.done() or not self.is_exact))
        return slow

    @property
    def is_exact(self) -> bool:
        return sorted(self.numbers) == [*range(1, len(self.numbers) + 1)]

    def _is_listening(self) -> bool:
        assert self.server.poll() is None
        with socket.socket() as probe:
            return probe.connect_ex((self.ip, self.port)) == 0


@pytest.fixture
def site(tmp_path: Path) -> Iterator[Site]:
    with WebHost(tmp_path) as host:
        host.start_member()
        yield Site(host)


@pytest.fixture(scope="module")
def frameworks(tmp_path_factory: pytest.TempPathFactory) -> str:
    target = str(tmp_path_factory.mktemp("frameworks"))
    install = [sys.executable, "-m", "pip", "install", "--quiet", "--no-compile", "--target"]
    subprocess.run([*install, target, *FRAMEWORKS, *SERVERS], check=True)
    return target


@pytest.fixture
def framework_site(site: Site, frameworks: str) -> Site:
    site.host.environment["PYTHONPATH"] = frameworks
    return site


@pytest.fixture
def shop(tmp_path: Path, frameworks: str) -> Iterator[tuple[Site, MemberCluster]]:
    with members(3) as cluster, WebHost(tmp_path) as host:
        host.environment |= {
            "PYTHONPATH": os.pathsep.join([frameworks, str(SHOP), *sys.path]),
            "UNISONO_URL": cluster.url,
            "UNISONO_CREDENTIALS": str(cluster.credentials),
        }
        yield Site(host), cluster


@pytest.mark.slow
@pytest.mark.parametrize("server", COMMANDS)
def test_conformance(shop: tuple[Site, MemberCluster], server: str) -> None:
    """Users shop through a reload, the death of each member in turn, and SIGTERM."""
    site, cluster = shop
    if "uwsgi" in server and not shutil.which(UWSGI):
        pytest.skip(f"needs {UWSGI}: run `make setup` as root")
    program, *arguments = shlex.split(COMMANDS[server].format(site))
    site.start(*arguments, program=sys.executable if program == "python" else program)
    consumer = site.host.start("-m", "shop")
    # Greenlets share a thread, in which only one event loop can run.
    views = tuple(each for each in VIEWS if not ("gevent" in server and "async" in each))
    shoppers = Shoppers(site.address, views)
    with shoppers.shopping():
        wait_for(lambda: len({*shoppers.list_values("worker")}) >= 2)
        shoppers.wait_for_rounds()
        old = {*shoppers.list_values("worker")}
        signal_lock_holder(site, shoppers, signal.SIGHUP)
        consumer.kill()
        site.host.start("-m", "shop")
        wait_for(lambda: len({*shoppers.list_values("worker")} - old) >= 2)
        wait_for(lambda: not any(Path(f"/proc/{pid}").exists() for pid in old))
        shoppers.wait_for_rounds()
        shoppers.may_disconnect = False
        for number in range(3):
            cluster.kill(number)
            shoppers.wait_for_rounds()
            cluster.start(number)
            with blocking.connect(cluster.sockets[number]) as client:
                client.ready(SECONDS_MAX)
        signal_lock_holder(site, shoppers, signal.SIGTERM)
        assert site.server.wait(SECONDS_MAX) == 0
    with blocking.connect(cluster.sockets[0]) as client:
        assert not client.lock("invoice").holders()
        wait_for(lambda: not client.open("orders", blocking.Queue).count())
        assert shoppers.check(client) == {}


def signal_lock_holder(site: Site, shoppers: Shoppers, number: signal.Signals) -> None:
    """Signal the server during a request that holds the lock, which must then succeed."""
    marker = site.host.directory / "slow"
    with ThreadPoolExecutor() as pool:
        slow = pool.submit(shoppers.request, "ann", "invoice", "slow")
        wait_for(lambda: marker.exists() or slow.done())
        shoppers.may_disconnect = True
        site.server.send_signal(number)
        time.sleep(1.5)  # the test is only weaker if the signal takes longer to reach the worker
        marker.unlink()
        assert slow.result()


@pytest.mark.slow
def test_conformance_checker_detects_each_kind_of_bug(shop: tuple[Site, MemberCluster]) -> None:
    site, cluster = shop
    site.start("-m", "gunicorn", "-b", site.address, "--threads=4", "broken_shop:wsgi")
    shoppers, marker = (
        Shoppers(site.address, ("cart", "stale", "order")),
        site.host.directory / "slow",
    )
    with shoppers.shopping(), ThreadPoolExecutor() as pool:
        pool.submit(shoppers.request, "ann", "invoice", "slow")
        wait_for(marker.exists)
        shoppers.request("bob", "invoice", "overlapping")
        marker.unlink()
        shoppers.wait_for_rounds()
    with blocking.connect(cluster.sockets[0]) as client:
        assert len(shoppers.check(client)) == 6


@pytest.mark.slow
def test_lock_in_a_fastapi_dependency_is_refused_or_fences(framework_site: Site) -> None:
    site = framework_site
    section = LOCK_GUIDE.read_text().partition("### Locks in dependencies")[2]
    code = section.partition("```python")[2].partition("```")[0]
    (site.host.directory / "manual.py").write_text(f"import unisono{code}")
    site.start_uvicorn("--app-dir", str(SHOP), "dependencies:app")
    assert re.match(r"UsageError.*\.open", site.get("/block"))
    assert site.get("/lost").startswith("LeaseLost")
    with ThreadPoolExecutor(120) as pool:  # more than FastAPI has threads
        assert sorted(pool.map(site.get, ["/manual", "/endpoint"] * 100)) == [*range(1, 201)]


@pytest.mark.long
def test_gunicorn_keeps_the_count_across_a_reload_during_a_request(site: Site) -> None:
    site.start_gunicorn()
    old = site.visit_workers(2)
    with ThreadPoolExecutor() as pool:
        slow = site.begin_slow_visit(pool, 1)
        site.server.send_signal(signal.SIGHUP)
        assert slow.result() in old
    wait_for(lambda: not any(Path(f"/proc/{pid}").exists() for pid in old))
    site.visit_workers(2, old=old)
    site.server.terminate()
    assert site.server.wait(SECONDS_MAX) == 0
    assert site.is_exact


@pytest.mark.slow
def test_fastapi_starts_before_any_member(tmp_path: Path, frameworks: str) -> None:
    with WebHost(tmp_path) as host:
        host.environment["PYTHONPATH"] = frameworks
        site = Site(host)
        site.start_uvicorn("fastapi_app:app")
        assert site.get("/openapi.json")
        host.start_member()
        site.visit_workers(1)
        site.visit_workers(1, "/async")
    assert site.is_exact


@pytest.mark.slow
@pytest.mark.parametrize(
    "command",
    [
        "-m flask --app flask_app run --debug --host {0.ip} --port {0.port}",
        "django_app.py runserver {0.address}",
    ],
    ids=["flask", "django"],
)
def test_development_server_keeps_the_count_across_an_edit(framework_site: Site, command: str):
    site = framework_site
    site.start(*command.format(site).split())
    [old] = site.visit_workers(1)

    def edit() -> bool:
        (site.host.directory / "state.py").touch()
        return not Path(f"/proc/{old}").exists()

    wait_for(edit)
    wait_for(site._is_listening)
    site.visit_workers(1, old=frozenset([old]))
    assert site.is_exact


@pytest.mark.slow
def test_celery_children_share_one_member(framework_site: Site) -> None:
    """Celery imports the tasks before it forks, and here replaces each child after five tasks."""
    host = framework_site.host
    host.start("-m", "celery", "-A", "tasks", "worker", "-c2", "--max-tasks-per-child=5")
    caller = host.start(
        "-c",
        "import json, tasks\n"
        "print(json.dumps([tasks.count_visit.delay().get(interval=0.05) for _ in range(20)]))",
        stdout=subprocess.PIPE,
    )
    answers = json.loads(caller.communicate(timeout=SECONDS_MAX)[0])
    assert [each["visit"] for each in answers] == [*range(1, 21)]
    assert len({each["worker"] for each in answers}) >= 4


@pytest.mark.slow
def test_blocked_handler_stalls_neither_other_hosts_nor_other_workers(tmp_path: Path) -> None:
    """The worker is also suspended, so not even its background thread runs during the writes."""
    peers = [f"{LOOP}.79.{number}:17900" for number in (1, 2, 3)]
    with ExitStack() as stack:
        sites = [Site(stack.enter_context(WebHost(tmp_path / name))) for name in "abc"]
        for site, own in zip(sites, peers, strict=True):
            site.numbers = sites[0].numbers
            site.host.start_member("--peers", *peers, "--listen", own, f"--key-file={tmp_path}/key")
            site.start_gunicorn("--timeout=0")
        end_lock_delay(sites[0].host.directory / "member.sock")
        workers = [site.visit_workers(2) for site in sites]
        with ThreadPoolExecutor() as pool:
            slow = sites[0].begin_slow_visit(pool, 5)
            [blocked] = workers[0] - {sites[0].visit()}
            os.kill(blocked, signal.SIGSTOP)
            try:
                slowest = _visit_in_turn(sites, 5)
                assert not slow.done()
            finally:
                os.kill(blocked, signal.SIGCONT)
            assert slow.result() == blocked
        print(f"slowest request beside the blocked handler: {slowest:.3f} s")
        sites[0].visit_workers(2)
        assert sites[0].is_exact


def _visit_in_turn(sites: list[Site], seconds: float) -> float:
    slowest, end = 0.0, time.monotonic() + seconds
    while time.monotonic() < end:
        for site in sites:
            began = time.monotonic()
            site.visit()
            slowest = max(slowest, time.monotonic() - began)
    return slowest
