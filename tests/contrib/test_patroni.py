"""Run Patroni from PyPI on the adapter, with Debian's PostgreSQL.

Patroni's behave features are not in its sdist, so they come from the source package in Debian 13,
which is older. Each runs in a network namespace of its own, as an unprivileged user. The watchdog
feature uses a FIFO rather than a device. The Citus feature is left out, since Debian lacks Citus.
"""

import hashlib
import io
import json
import os
import shutil
import subprocess
import sys
import tarfile
from collections.abc import Iterator
from pathlib import Path
from tempfile import TemporaryDirectory
from urllib.request import urlopen

import pytest

from tests.contrib.patroni_trial import MEMBERS, USER, EtcdStore, Trial, UnisonoStore

pytestmark = [pytest.mark.slow, pytest.mark.root, pytest.mark.timeout(1800)]

ROOT = Path(__file__).resolve().parents[2]
HOSTED = Path(__file__).with_name("hosted")
SOURCE = "http://deb.debian.org/debian/pool/main/p/patroni/patroni_4.0.7.orig.tar.gz"
SOURCE_SHA256 = "2d53ecc208c99afff180954adb6f0f891e56da0fcd4e1ab84912daab5cf39a7e"
PACKAGES = [
    *("patroni[etcd3]==5.0.0", "behave==1.2.6", "coverage==7.18.0", "psycopg2-binary==2.9.13"),
    "pytest==9.2.0",
]
SCENARIOS = {
    "basic_replication": 7,
    "cascading_replication": 1,
    "custom_bootstrap": 2,
    "dcs_failsafe_mode": 11,
    "ignored_slots": 1,
    "nostream_node": 3,
    "patroni_api": 7,
    "patronictl": 1,
    "permanent_slots": 8,
    "priority_failover": 3,
    "quorum_commit": 6,
    "recovery": 3,
    "standby_cluster": 6,
    "watchdog": 6,
}
REQUESTS_PER_CYCLE_MAX = 12
"""More than a primary sends to the store between two renewals of its key."""
STRICT_STANDBYS = {
    "postgres-0": "__patroni_strict_sync_replica_placeholder__",
    "postgres-1": '"postgres-0"',
}
"""What each primary in `quorum_commit` waits for in strict mode, where the feature expects `*`.

Patroni 5 names the last synchronous node, or else a placeholder; see its "Replication modes".
"""
REGISTER = ("-m", "unisono.contrib.patroni")


@pytest.fixture(scope="module")
def directory() -> Iterator[Path]:
    """Yield a directory that `USER` can read, with Patroni's environment in `venv`."""
    with TemporaryDirectory() as name:
        path = Path(name)
        path.chmod(0o755)
        python = path / "venv" / "bin" / "python"
        subprocess.run([sys.executable, "-m", "venv", path / "venv"], check=True)
        environment = {"PYTHONPYCACHEPREFIX": ""}
        install = [python, "-m", "pip", "-q", "install", f"{ROOT}[patroni]", *PACKAGES]
        subprocess.run(install, check=True, env=os.environ | environment)
        subprocess.run([python, *REGISTER], check=True)
        yield path


@pytest.fixture(scope="module")
def postgresql() -> Path:
    """Return the directory of PostgreSQL's programs."""
    subprocess.run(["bash", ROOT / "tools" / "setup.sh", "postgresql"], check=True)
    return max(Path("/usr/lib/postgresql").glob("*/bin"))


@pytest.fixture(scope="module")
def source(directory: Path) -> Path:
    """Return Patroni's source tree, with its package replaced by the installed one."""
    with urlopen(SOURCE) as response:
        data = response.read()
    assert hashlib.sha256(data).hexdigest() == SOURCE_SHA256
    with tarfile.open(fileobj=io.BytesIO(data)) as archive:
        archive.extractall(directory)
    (tree,) = directory.glob("patroni-*")
    (installed,) = directory.glob("venv/lib/*/site-packages/patroni")
    shutil.rmtree(tree / "patroni")
    shutil.copytree(installed, tree / "patroni")
    feature = tree / "features" / "quorum_commit.feature"
    for primary, standby in STRICT_STANDBYS.items():
        step = f"on {primary} is set to 'ANY 1 "
        feature.write_text(feature.read_text().replace(f"{step}(*)", f"{step}({standby})"))
    return tree


@pytest.mark.slow
@pytest.mark.parametrize("feature", SCENARIOS)
def test_behave_feature(directory: Path, source: Path, postgresql: Path, feature: str) -> None:
    """`patroni_api` needs an idle machine, because patronictl must start within ten seconds."""
    tree = directory / feature
    shutil.copytree(source, tree)
    features, python = tree / "features", directory / "venv" / "bin" / "python"
    (features / "environment.py").rename(features / "patroni_hooks.py")
    shutil.copy(HOSTED / "patroni_environment.py", features / "environment.py")
    shutil.copy(HOSTED / "patronictl.feature", features)
    (tree / "tmp").mkdir()
    subprocess.run(["chown", "-R", USER, tree], check=True)
    environment = {
        "PATH": f"{postgresql}:{os.environ['PATH']}",
        "HOME": str(tree),
        "TMPDIR": str(tree / "tmp"),
        "LANG": "C.UTF-8",
        "PYTHONUNBUFFERED": "1",
        "DCS": "unisono",
        "BUILD_NUMBER": "1",  # makes Patroni use the time limits of its own CI
    }
    # The shell stays as process 1, because Patroni waits until a stopped postmaster is reaped.
    script = (
        f"ip link set lo up && setpriv --reuid={USER} --regid={USER} --clear-groups "
        f"{python} -m behave -f json -o report.json -f plain features/{feature}.feature; exit $?"
    )
    isolated = ["unshare", "--net", "--pid", "--fork", "--kill-child", "--mount-proc"]
    result = subprocess.run([*isolated, "sh", "-c", script], cwd=tree, env=environment)
    if result.returncode:
        for log in sorted(features.glob("output/**/*.log")):
            print(f"== {log.name}", *log.read_text().splitlines()[-40:], sep="\n")
    (report,) = json.loads((tree / "report.json").read_text())
    assert [each["status"] for each in report["elements"]] == ["passed"] * SCENARIOS[feature]
    assert not result.returncode


@pytest.mark.slow
@pytest.mark.parametrize("kind", [UnisonoStore, EtcdStore], ids=["unisono", "etcd"])
def test_primary_survives_the_loss_of_its_key(
    directory: Path, postgresql: Path, tmp_path: Path, kind: type[UnisonoStore | EtcdStore]
) -> None:
    """With each member dead in turn, the key is deleted at every point of a cycle, and expires."""
    tmp_path.chmod(0o755)
    with kind(tmp_path) as store, Trial(store, tmp_path, postgresql) as trial:
        store.start(*MEMBERS)
        trial.start(directory / "venv" / "bin" / "patroni")
        for member in MEMBERS:
            store.kill(member)
            for requests in range(REQUESTS_PER_CYCLE_MAX):
                trial.delete_key(requests)
            trial.let_key_expire()
            store.start(member)
            trial.check()
        trial.stop_store()
        trial.check()


def test_own_checks(directory: Path) -> None:
    options = ["-q", "-c", os.devnull, "--noconftest", "-p", "no:cacheprovider"]
    command = [
        directory / "venv/bin/python",
        "-m",
        "pytest",
        *options,
        HOSTED / "patroni_checks.py",
    ]
    subprocess.run(command, check=True, cwd=directory, env=os.environ | {"PYTHONPATH": str(ROOT)})
