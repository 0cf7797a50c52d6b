"""Run the integration tests that kombu shares among its transports on Unisono and on Redis.

The tests come from kombu's source distribution. Some of them expect AMQP, and fail on Redis too.
"""

import os
import subprocess
import sys
from importlib.metadata import version
from pathlib import Path

import pytest

from tests.contrib.test_host_projects import HOSTED, read_passed
from tests.rigs.processes.members import members
from tests.rigs.processes.programs import free_ports
from tests.rigs.processes.redis_server import redis_server

pytestmark = pytest.mark.slow

ONLY_ON_REDIS = {
    f"TestBaseFailover.test_{name}": "It lists alternative URLs. One of ours names all the members."
    for name in (
        "connect",
        "publish_consume",
        "consume_empty_queue",
        "simple_buffer_publish_consume",
        "failover_switches_to_alternate_url",
        "failover_to_dotted_alternate_keeps_transport",
        "failover_to_alias_alternate_is_allowed",
    )
}


def fetch_mixins(directory: Path) -> Path:
    """Return a directory that holds only `common.py`."""
    release = version("kombu")
    download = [sys.executable, "-m", "pip", "-q", "download", "--no-deps", "--no-binary", "kombu"]
    subprocess.run([*download, f"kombu=={release}"], check=True, cwd=directory)
    member = f"kombu-{release}/t/integration/common.py"
    subprocess.run(["tar", "xf", f"kombu-{release}.tar.gz", member], check=True, cwd=directory)
    return (directory / member).parent


def run_mixins(mixins: Path, url: str, dead_url: str) -> set[str]:
    """Return the tests that have passed."""
    report = mixins / f"{url.partition(':')[0]}.xml"
    command = [sys.executable, "-m", "pytest", "-q", "-c", os.devnull, "--noconftest", "--tb=short"]
    command += ["-pno:cacheprovider", "-pno:randomly", f"--junitxml={report}"]
    variables = {"BROKER_URL": url, "DEAD_BROKER_URL": dead_url}
    subprocess.run([*command, HOSTED / "kombu_suite.py"], cwd=mixins, env=os.environ | variables)
    return {".".join(name.split(".")[-2:]) for name in read_passed(report)}


def test_what_passes_on_redis_passes_on_unisono(tmp_path: Path) -> None:
    mixins, dead = fetch_mixins(tmp_path), f"127.0.0.1:{free_ports(1)[0]}"
    with redis_server() as url:
        control = run_mixins(mixins, url, f"redis://{dead}")
    with members(3) as cluster:
        query = f"credentials={cluster.credentials}"
        url = f"unisono://{cluster.tls[0]}?{query}"
        ours = run_mixins(mixins, url, f"unisono://{dead}?{query}&timeout=1")
    print(f"Redis passes {len(control)} tests, and Unisono {len(ours)}:", sorted(control ^ ours))
    assert len(control) > 30
    assert control - ours == ONLY_ON_REDIS.keys()
