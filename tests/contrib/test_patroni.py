"""Run Patroni's behave features against the adapter, with Debian's PostgreSQL.

The features are not in Patroni's sdist, so they come from Debian's source package. Each runs in a
network namespace of its own, as an unprivileged user. The watchdog feature uses a FIFO rather than
a device. The Citus feature is left out, because Debian has no Citus.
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

from tests.rigs.guests.marks import ROTATION

pytestmark = [pytest.mark.slow, pytest.mark.root, pytest.mark.timeout(1800)]

ROOT = Path(__file__).resolve().parents[2]
HOSTED = Path(__file__).with_name("hosted")
SOURCE = "http://deb.debian.org/debian/pool/main/p/patroni/patroni_4.0.7.orig.tar.gz"
SOURCE_SHA256 = "2d53ecc208c99afff180954adb6f0f891e56da0fcd4e1ab84912daab5cf39a7e"
PACKAGES = [
    *("patroni==4.0.7", "behave==1.2.6", "coverage==7.18.0", "psycopg2-binary==2.9.13"),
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
USER = "daemon"
REGISTER = ("-m", "unisono.contrib.patroni")


@pytest.fixture(scope="module")
def directory() -> Iterator[Path]:
    """Yield a directory with Patroni's source tree and an environment, which `USER` can read."""
    subprocess.run(["bash", ROOT / "tools" / "setup.sh", "postgresql"], check=True)
    with TemporaryDirectory() as name:
        path = Path(name)
        path.chmod(0o755)
        with urlopen(SOURCE) as response:
            data = response.read()
        assert hashlib.sha256(data).hexdigest() == SOURCE_SHA256
        with tarfile.open(fileobj=io.BytesIO(data)) as archive:
            archive.extractall(path)
        python = path / "venv" / "bin" / "python"
        subprocess.run([sys.executable, "-m", "venv", path / "venv"], check=True)
        environment = {"PYTHONPYCACHEPREFIX": ""}
        install = [python, "-m", "pip", "-q", "install", f"{ROOT}[patroni]", *PACKAGES]
        subprocess.run(install, check=True, env=os.environ | environment)
        subprocess.run([python, *REGISTER], check=True)
        yield path


def marked(feature: str):
    if feature == "patroni_api":  # patronictl must start within the ten seconds before a switchover
        return pytest.param(feature, marks=[pytest.mark.alone, ROTATION])
    return pytest.param(feature, marks=pytest.mark.rotate(3))


@pytest.mark.parametrize("feature", [marked(feature) for feature in SCENARIOS])
def test_behave_feature(directory: Path, feature: str) -> None:
    tree = directory / feature
    shutil.copytree(directory / "patroni-4.0.7", tree)
    features, python = tree / "features", directory / "venv" / "bin" / "python"
    (features / "environment.py").rename(features / "patroni_hooks.py")
    shutil.copy(HOSTED / "patroni_environment.py", features / "environment.py")
    shutil.copy(HOSTED / "patronictl.feature", features)
    (tree / "tmp").mkdir()
    subprocess.run(["chown", "-R", USER, tree], check=True)
    environment = {
        "PATH": f"{max(Path('/usr/lib/postgresql').glob('*/bin'))}:{os.environ['PATH']}",
        "HOME": str(tree),
        "TMPDIR": str(tree / "tmp"),
        "LANG": "C.UTF-8",
        "DCS": "unisono",
        "BUILD_NUMBER": "1",  # makes Patroni use the time limits of its own CI
    }
    script = (
        f"ip link set lo up && exec setpriv --reuid={USER} --regid={USER} --clear-groups sh -ec '"
        f"{python} {' '.join(REGISTER)}; "
        f"{python} -m behave -f json -o report.json -f plain features/{feature}.feature'"
    )
    isolated = ["unshare", "--net", "--pid", "--fork", "--kill-child", "--mount-proc"]
    result = subprocess.run([*isolated, "sh", "-c", script], cwd=tree, env=environment)
    if result.returncode:
        for log in sorted(features.glob("output/**/*.log")):
            print(f"== {log.name}", *log.read_text().splitlines()[-40:], sep="\n")
    (report,) = json.loads((tree / "report.json").read_text())
    assert [each["status"] for each in report["elements"]] == ["passed"] * SCENARIOS[feature]
    assert not result.returncode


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
