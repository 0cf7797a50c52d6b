"""Run Celery's own integration tests against the adapter, with Redis as the control.

The tests come from Celery's source distribution. They spend most of their time waiting, so they
run in several parts at once. Both products need a Redis server, in which the tasks keep records.
"""

import os
import re
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path

import pytest

from tests.contrib.test_host_projects import ROOT, Environment, read_passed
from tests.rigs.processes.downloads import find_redis
from tests.rigs.processes.members import members
from tests.rigs.processes.redis_server import redis_server

pytestmark = [pytest.mark.slow, pytest.mark.timeout(2400)]

VERSION = "5.7.0"
PACKAGES = [f"celery[redis,django,sqlalchemy,pydantic]=={VERSION}", "kombu==5.7.0"]
TOOLS = ["pytest==9.2.0", "pytest-rerunfailures==16.7", "pytest-timeout==2.4.0", "freezegun==1.5.5"]
CANVAS = "t/integration/test_canvas.py"
PARTS = [
    [f"{CANVAS}::test_chord", "-k", "flag or propagat"],
    [f"{CANVAS}::test_chord", "-k", "not (flag or propagat)"],
    [CANVAS, f"--deselect={CANVAS}::test_chord::"],
    ["t/integration", f"--ignore={CANVAS}"],
]
UNRELATED = ["backend", "backend_leak_in_fixture_teardown", "mem_leak_in_exception_handling"]
"""These test Azure's backend, redis-py's sockets and eager tasks."""


def prepare(environment: Environment) -> Path:
    """Fetch the tests, and make them treat our URLs like Redis's, or many would be skipped."""
    directory = environment.directory
    subprocess.run([sys.executable, "-m", "venv", directory / "venv"], check=True)
    environment.pip("install", "--no-compile", f"{ROOT}[celery]", *PACKAGES, *TOOLS)
    environment.pip("download", "--no-deps", "--no-binary", "celery", f"celery=={VERSION}")
    subprocess.run(["tar", "xf", f"celery-{VERSION}.tar.gz"], check=True, cwd=directory)
    source = directory / f"celery-{VERSION}"
    for name in UNRELATED:
        (source / f"t/integration/test_{name}.py").unlink()
    for name in "canvas", "group_chains", "tasks":
        path = source / f"t/integration/test_{name}.py"
        check = r"""startswith\(\(?(['"]redis[^()]*)(?:(?<=rpc.)\))?\)"""
        path.write_text(re.sub(check, r"startswith((\1, 'unisono'))", path.read_text()))
    return source


def run_part(environment: Environment, source: Path, product: str, part: int) -> set[str]:
    """Return the tests that have passed."""
    report = environment.directory / f"{product}-{part}.xml"
    with ExitStack() as stack:
        log = stack.enter_context(report.with_suffix(".log").open("w"))
        url = stack.enter_context(redis_server())
        port = url.rpartition(":")[2]
        if product == "unisono":
            cluster = stack.enter_context(members(3))
            url = f"unisono://{','.join(cluster.tls)}?credentials={cluster.credentials}"
        variables = {"TEST_BROKER": url, "TEST_BACKEND": url, "REDIS_PORT": port}
        variables["PATH"] = f"{environment.python.parent}:{os.environ['PATH']}"
        command = ["timeout", "-sKILL", "1800", "python", "-m", "pytest", "-v", *PARTS[part]]
        command += ["-pcelery.contrib.pytest", "-punisono.contrib.celery", "--tb=short"]
        command += ["--timeout=300", "--force-reruns=1", f"--junitxml={report}"]
        subprocess.run(command, cwd=source, env=os.environ | variables, stdout=log, stderr=log)
    return read_passed(report)


def test_manual_explains_each_test_that_passes_only_on_redis(tmp_path: Path) -> None:
    find_redis()  # before several threads download it
    source = prepare(environment := Environment(tmp_path))
    with ThreadPoolExecutor(2 * len(PARTS)) as pool:
        runs = [
            [pool.submit(run_part, environment, source, product, n) for n in range(len(PARTS))]
            for product in ("redis", "unisono")
        ]
    control, ours = [{name for run in each for name in run.result()} for each in runs]
    print(f"Redis passes {len(control)} tests, and Unisono {len(ours)}:", sorted(control ^ ours))
    explained = {*re.findall(r"`(test_\w+)", (ROOT / "docs/how-to/celery.md").read_text())}
    assert len(control) > 350
    assert {name for name in control - ours if explained.isdisjoint(re.split(r"\W", name))} == set()
