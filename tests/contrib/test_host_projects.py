"""Run Django's and tooz's own tests against the adapters, followed by ours in `hosted`.

The projects are installed into a temporary environment, together with this package and its extras.
"""

import os
import shutil
import subprocess
import sys
import sysconfig
import tarfile
from pathlib import Path
from typing import NamedTuple
from xml.etree import ElementTree

import pytest

from tests.rigs.processes.members import members

pytestmark = [pytest.mark.slow, pytest.mark.timeout(1800)]

ROOT = Path(__file__).resolve().parents[2]
HOSTED = Path(__file__).with_name("hosted")
DJANGOS = {"django==5.2.20": "3.11", "django==6.1.4": "3.13"}
"""What pip selects, and on which Python."""
BASE_CACHE_TESTS = {"django==5.2.20": 54, "django==6.1.4": 62}
PACKAGES = ["tooz==9.2.0", "pytest==9.2.0", "testtools==2.9.2", "fixtures==4.3.2"]
OTHER_DRIVERS = ["etcd3gw==2.8.0", "pymemcache==4.0.0", "redis==8.2.1", "sysv-ipc==1.2.0"]
"""tooz's tests import these."""


class Outcome(NamedTuple):
    passed: int
    skipped: list[str]


class Environment:
    def __init__(self, directory: Path, django: str = "") -> None:
        self.directory = directory
        self.django = django
        self.python = directory / "venv" / "bin" / "python"

    def pip(self, *arguments: str) -> None:
        subprocess.run([self.python, "-m", "pip", "-q", *arguments], check=True, cwd=self.directory)

    def pytest(self, *arguments: object, path: Path = ROOT, **variables: str) -> Outcome:
        """Run tests, none of which may fail."""
        report = self.directory / "report.xml"
        options = [
            "-c",
            os.devnull,
            "--noconftest",
            "-p",
            "no:cacheprovider",
            f"--junitxml={report}",
        ]
        command = [self.python, "-m", "pytest", "-q", *options, *map(str, arguments)]
        environment = {**os.environ, **variables, "PYTHONPATH": str(path)}
        subprocess.run(command, check=True, cwd=self.directory, env=environment)
        cases = ElementTree.parse(report).findall(".//testcase")
        skipped = [case.attrib["name"] for case in cases if case.find("skipped") is not None]
        return Outcome(len(cases) - len(skipped), skipped)


def read_passed(report: Path) -> set[str]:
    """Return the tests of a JUnit report whose last run has passed."""
    cases = [
        (f"{x.attrib['classname']}.{x.attrib['name']}", {child.tag for child in x})
        for x in ElementTree.parse(report).iter("testcase")
    ]
    return {
        name for name, tags in dict(cases).items() if not tags & {"failure", "error", "skipped"}
    }


@pytest.fixture(scope="module", params=DJANGOS)
def environment(
    request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory
) -> Environment:
    environment = Environment(tmp_path_factory.mktemp("hosts"), request.param)
    prefix = environment.directory / "venv"
    if (version := DJANGOS[environment.django]) == sysconfig.get_python_version():
        subprocess.run([sys.executable, "-m", "venv", prefix], check=True)
    else:
        create = "micromamba", "create", "-qy", "--override-channels", "-c", "conda-forge"
        subprocess.run([*create, "-p", prefix, f"python={version}", "pip"], check=True)
    packages = f"{ROOT}[django,tooz]", environment.django, *PACKAGES, *OTHER_DRIVERS
    environment.pip("install", "--no-compile", *packages)
    return environment


def test_django_base_cache_tests(environment: Environment) -> None:
    environment.pip("download", "--no-deps", "--no-binary", "django", environment.django)
    (sdist,) = environment.directory.glob("django-*.tar.gz")
    tests = environment.directory / "django-tests"
    with tarfile.open(sdist) as archive:
        for name in ("__init__.py", "models.py", "tests.py"):
            source = archive.extractfile(f"{sdist.name.removesuffix('.tar.gz')}/tests/cache/{name}")
            assert source is not None
            (tests / "cache").mkdir(parents=True, exist_ok=True)
            (tests / "cache" / name).write_bytes(source.read())
    with members(3) as cluster:
        outcome = environment.pytest(
            HOSTED / "django_suite.py",
            path=tests,
            CACHE_LOCATION=",".join(cluster.tls),
            CACHE_CREDENTIALS=str(cluster.credentials),
        )
    assert outcome == Outcome(passed=BASE_CACHE_TESTS[environment.django], skipped=[])


@pytest.mark.skipif(not shutil.which("redis-server"), reason="needs redis-server")
def test_backend_behaves_like_django_redis(environment: Environment) -> None:
    environment.pip("install", "django-redis==7.0.0")
    outcome = environment.pytest(HOSTED / "django_redis_checks.py")
    assert outcome.passed and not outcome.skipped


def test_tooz_functional_suite(environment: Environment) -> None:
    """The one skip is a test that runs only for three of tooz's own driver classes."""
    with members(3) as cluster:
        outcome = environment.pytest(
            *("--pyargs", "tooz.tests.test_coordination", "tooz.tests.test_partitioner"),
            TOOZ_TEST_URL=f"unisono://{','.join(cluster.tls)}?credentials={cluster.credentials}",
        )
    assert outcome == Outcome(passed=97, skipped=["test_watch_join_group_disappear"])


@pytest.mark.parametrize("project", ["django", "tooz"])
def test_own_checks(environment: Environment, project: str) -> None:
    outcome = environment.pytest(HOSTED / f"{project}_checks.py")
    assert outcome.passed and not outcome.skipped
