"""`unisono view`: who gets the page, and what a browser shows of a real cluster."""

import http.client
import json
import re
import signal
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from importlib.resources import files
from pathlib import Path
from urllib.parse import urlsplit

import pytest

from tests.cli.browser import opened
from tests.support import forked
from tests.support.cases import in_one_test
from unisono import blocking
from unisono._cli.http_server import Refused, Request
from unisono._cli.local_cluster import await_members, make_daemons
from unisono._cli.watch.history import History, Moment
from unisono._cli.watch.page_server import is_loopback, serve_page

SECONDS_MAX = 60
EVIL = "<img src=x onerror=document.title='caught'><b id=evil>&amp;\u202e\x1b[2J"
ANSWER = serve_page("secret", lambda: History(Moment(5.0, 0.0)).picture)


@contextmanager
def viewing(instance: Path, *arguments: str) -> Iterator[str]:
    """The first line that the command prints; it has to end well."""
    command = ["-m", "unisono._cli.main", "view", "--instance", str(instance)]
    with forked.start(*command, *arguments, stdout=subprocess.PIPE, text=True) as process:
        try:
            assert process.stdout
            yield process.stdout.readline().strip()
            process.send_signal(signal.SIGINT)
            assert process.wait(SECONDS_MAX) == 0
        finally:
            process.kill()


# -- who gets it ---------------------------------------------------------------------------------


@in_one_test(
    ("host", "is_ours"),
    [
        ("localhost", True),
        ("LOCALHOST:8080", True),
        ("127.0.0.1:1", True),
        ("127.9.9.9", True),
        ("[::1]:80", True),
        ("[::1]", True),
        ("", False),
        ("localhost.example.org", False),
        ("127.0.0.1.example.org:80", False),
        ("10.0.0.1:80", False),
        ("[2001:db8::1]", False),
        ("example.org:localhost", False),
    ],
)
def test_host_when_it_is_not_the_loopback_then_refused(host: str, is_ours: bool) -> None:
    assert is_loopback(host) == is_ours


@pytest.mark.parametrize(
    ("path", "host", "status"),
    [
        ("/secret/", "evil.example", 403),
        ("/secret/picture.json", "", 403),
        ("/", "localhost", 404),
        ("/secret", "localhost", 404),
        ("/secreT/", "localhost", 404),
        ("/secr\xe9t/", "localhost", 404),
        ("/secret/../secret/", "localhost", 404),
        ("/secret/watch.py", "localhost", 404),
    ],
)
async def test_request_when_token_host_or_name_is_wrong_then_refused(
    path: str, host: str, status: int
) -> None:
    with pytest.raises(Refused) as raised:
        await ANSWER(Request("GET", path, host=host))
    assert raised.value.status == status


async def test_page_when_served_then_it_may_load_nothing_from_elsewhere() -> None:
    page = await ANSWER(Request("GET", "/secret/", host="localhost"))
    assert "default-src 'none'" in dict(page.headers)["Content-Security-Policy"]
    names = re.findall(r'(?:href|src)="([^"]*)"', page.body.decode())
    assert len(names) == 4
    for name in set(names) - {"data:,"}:
        part = await ANSWER(Request("GET", f"/secret/{name}", host="localhost"))
        assert part.body
        assert not re.findall(rb"(?i)https?:|@import|url\(|innerHTML|insertAdjacent", part.body)


async def test_picture_before_the_first_reply_then_served_as_not_known() -> None:
    answer = await ANSWER(Request("GET", "/secret/picture.json", host="localhost"))
    picture = json.loads(answer.body)
    assert (picture["daemon"], picture["rates"], picture["since"]) == (None, None, 5.0)


def test_style_when_shared_then_it_is_in_the_package() -> None:
    assert (files("unisono") / "_base" / "style.css").is_file()


def test_view_when_served_at_a_port_then_the_address_has_a_token(instance: Path) -> None:
    with viewing(instance) as first, viewing(instance) as second:
        parts = urlsplit(first)
        assert parts.hostname == "127.0.0.1"
        assert len(parts.path) > 20
        assert parts.path != urlsplit(second).path
        connection = http.client.HTTPConnection(parts.netloc)
        for path, status in ((parts.path, 200), ("/", 404)):
            connection.request("GET", path)
            answer = connection.getresponse()
            answer.read()
            assert answer.status == status
        connection.close()


def test_view_when_asked_to_serve_other_machines_then_refused(instance: Path) -> None:
    command = [sys.executable, "-m", "unisono._cli.main", "view", "--instance", str(instance)]
    answer = subprocess.run(
        [*command, "--listen", "0.0.0.0:0"], check=False, capture_output=True, text=True
    )
    assert answer.returncode == 1
    assert "only loopback addresses" in answer.stderr


def test_view_when_served_at_a_path_then_the_socket_goes_with_the_command(
    instance: Path, tmp_path: Path
) -> None:
    path = tmp_path / "view.sock"
    with viewing(instance, "--listen", f"unix:{path}") as said:
        assert path.is_socket()
        assert re.fullmatch(rf"unix:{path} serves /[\w-]+/", said)
    assert not path.exists()


# -- what a browser shows ------------------------------------------------------------------------


@pytest.mark.long
def test_page_when_members_and_the_daemon_come_and_go_then_it_follows(tmp_path: Path) -> None:
    daemons = make_daemons(tmp_path, 3)
    first, second, third = daemons
    with ExitStack() as stack:
        for daemon in daemons:
            stack.callback(daemon.stop)
            daemon.start()
        await_members(daemons)
        node = stack.enter_context(blocking.connect(second.directory))
        stack.enter_context(node.group(EVIL))
        address = stack.enter_context(viewing(first.directory))
        (tmp_path / "browser").mkdir()
        tab = stack.enter_context(opened(address, tmp_path / "browser"))

        tab.await_text("#verdict", "quorate")
        tab.await_text("#nodes", "Node 1", "Node 2", "Node 3", " ms")
        tab.await_text("#groups", "<img src=x", "<b id=evil>&amp;", "1 process")
        tab.await_text("#rates", "token visits")
        assert tab.evaluate("document.querySelector('#evil, img') === null")
        assert tab.evaluate("document.title") == "demo: quorate"

        third.kill()
        tab.await_text("#events", "node 3 left; members now: 1 2", "link 0 to node 3 is DOWN")
        tab.await_text("#nodes .missing", "Node 3", "its daemon has ended")
        third.start()
        tab.await_text("#events", "node 3 joined; members now: 1 2 3")

        first.kill()
        tab.await_text("#trouble", "not known", "running?")
        assert tab.text("#verdict") == "not known"
        assert [tab.text(part) for part in ("#nodes", "#groups", "#rates")] == ["not known"] * 3
        first.start()
        tab.await_text("#events", "the daemon was started again")
        tab.await_text("#verdict", "quorate")
        assert tab.text("#trouble") == ""
