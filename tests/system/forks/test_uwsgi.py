"""A web application under Debian's uWSGI, which imports it once and then forks from C."""

import asyncio
import json
import os
import shutil
import socket
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from tests.store.support.real_members import members

UWSGI = "uwsgi_python{}{}".format(*sys.version_info)
WORKERS = 4
APPLICATION = """
import json, os
from unisono import blocking

cluster = blocking.connect(os.environ["UNISONO_URL"], timeout=20)
users, visits = cluster.open("users", blocking.Dict), cluster.open("visits", blocking.Counter)
users.update({f"/{number}": f"user{number}" for number in range(4)})

def application(request, respond):
    seen = {users.get(request["PATH_INFO"]) for _ in range(50)}
    answer = {"users": [*seen], "visit": visits.add(), "session": cluster.lease.id}
    respond("200 OK", [])
    return [json.dumps({**answer, "worker": os.getpid()}).encode()]
"""


def visit_at_once(path: Path) -> list[dict[str, object]]:
    """Make one request to each worker. None is complete until all have been accepted."""

    def finish(stream: socket.socket) -> dict[str, object]:
        with stream, stream.makefile("rb") as response:
            stream.sendall(b"\r\n")
            return dict(json.loads(response.read().partition(b"\r\n\r\n")[2]))

    streams = [socket.socket(socket.AF_UNIX) for _ in range(WORKERS)]
    for number, stream in enumerate(streams):
        stream.settimeout(50)
        stream.connect(str(path))
        stream.sendall(b"GET /%d HTTP/1.0\r\n" % number)
    with ThreadPoolExecutor(WORKERS) as pool:
        return list(pool.map(finish, streams))


def serve_and_visit(directory: Path, url: str) -> list[dict[str, object]]:
    (directory / "shop.py").write_text(APPLICATION)
    options = ["--master", "--processes", str(WORKERS), "--wsgi-file", "shop.py", "--need-app"]
    options += ["--http-socket", str(directory / "http"), "--socket-timeout", "60"]
    environment = {**os.environ, "UNISONO_URL": url, "PYTHONPATH": os.pathsep.join(sys.path)}
    with subprocess.Popen(
        [UWSGI, *options], cwd=directory, env=environment, stderr=subprocess.PIPE, text=True
    ) as server:
        try:
            assert server.stderr is not None
            assert any(f"spawned uWSGI worker {WORKERS}" in line for line in server.stderr)
            return [each for _ in range(5) for each in visit_at_once(directory / "http")]
        finally:
            server.send_signal(2)
            print(server.communicate(timeout=50)[1])


@pytest.mark.long
@pytest.mark.skipif(not shutil.which(UWSGI), reason=f"needs {UWSGI}: run `make setup` as root")
async def test_each_worker_has_its_own_connection_and_session(tmp_path: Path) -> None:
    async with members(tmp_path) as cluster:
        answers = await asyncio.to_thread(serve_and_visit, tmp_path, cluster.url)
    assert [each["users"] for each in answers] == [[f"user{n}"] for n in range(WORKERS)] * 5
    assert {each["visit"] for each in answers} == set(range(1, len(answers) + 1))
    workers = {each["session"]: each["worker"] for each in answers}
    assert all(workers[each["session"]] == each["worker"] for each in answers)
    assert len(set(workers.values())) > 1
