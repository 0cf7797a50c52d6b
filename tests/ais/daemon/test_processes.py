"""End-to-end tests with three ring daemons and three unprivileged AIS daemon processes."""

import json
import os
import signal
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.ais.daemon.serving import SECONDS_MAX
from tests.rigs.processes.programs import Process, spawn, wait_until
from unisono.cli.demo.local_cluster import (
    Daemon,
    await_members,
    configuration,
    free_network,
    make_key,
)

pytestmark = [pytest.mark.root, pytest.mark.long]
DAEMON, ANN, BOB = 990, 1001, 1002
PROGRAM = str(Path(sys.executable).with_name("unisono-aisd"))
CONFIGURATION = """\
ais {{
    instance: {ring}
    key_file: {key}
    admit: uid={ann}
    admit: uid={bob}
}}
logging {{
    to_syslog: no
    logger_subsys {{
        subsys: AUDIT
        to_logfile: yes
        logfile: {directory}/audit.log
    }}
}}
"""
HEAD = """
import sys
from pathlib import Path
from unisono import ClusterError
from unisono.ais import blocking
from unisono.ais import paths
paths.AIS_RUN_DIR = Path(sys.argv[1])
"""
"""A prologue that makes clients find the daemon as they would on a real host."""
WRITER = """
with blocking.connect() as ais, ais.checkpoint("sessions") as table:
    table.set("ann", b"1")
    print("written", flush=True)
    sys.stdin.read()
"""
READER = """
try:
    with blocking.connect() as ais, ais.checkpoint("sessions") as table:
        print(table["ann"])
except ClusterError as reason:
    print(reason.code.name)
"""


class UnprivilegedNodes:
    """Three nodes whose files are in one directory."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        key = make_key(directory)
        text = configuration(3, free_network(3), key) + f"uidgid {{\n    uid: {DAEMON}\n}}\n"
        text = text.replace("name: node", "name: host")
        self.rings = [Daemon(directory / f"ring{index}", index, text) for index in range(3)]
        self.key = directory / "ais.key"
        self.key.write_bytes(os.urandom(256))
        self.key.chmod(0o400)
        os.chown(self.key, DAEMON, DAEMON)
        self.daemons: dict[int, Process] = {}

    def path(self, index: int) -> Path:
        return self.directory / f"ais{index}"

    def start(self) -> None:
        for ring in self.rings:
            ring.directory.chmod(0o755)
            ring.start()
        await_members(self.rings)
        for index, ring in enumerate(self.rings):
            path = self.path(index)
            path.mkdir(exist_ok=True)
            os.chown(path, DAEMON, DAEMON)
            file = path / "aisd.conf"
            facts = {"ring": ring.directory, "key": self.key, "directory": path}
            file.write_text(CONFIGURATION.format(ann=ANN, bob=BOB, **facts))
            argv = [PROGRAM, "-f", "-c", file, "--instance", path]
            (log := path / "log").unlink(missing_ok=True)
            self.daemons[index] = spawn(*argv, log=log, user=DAEMON, group=DAEMON, extra_groups=[])
        for index in self.daemons:
            self.wait_for(index, "Serving client requests")

    def wait_for(self, index: int, words: str, name: str = "log") -> None:
        log, daemon = self.path(index) / name, self.daemons[index]
        wait_until(lambda: words in log.read_text(), SECONDS_MAX, process=daemon, log=log)

    def run(self, index: int, user: int, client: str) -> "subprocess.Popen[str]":
        argv = [sys.executable, "-c", HEAD + client, self.path(index)]
        pipe = subprocess.PIPE
        return subprocess.Popen(
            argv, stdin=pipe, stdout=pipe, text=True, user=user, group=100, extra_groups=[]
        )

    def ask(self, index: int, user: int, client: str) -> str:
        with self.run(index, user, client) as process:
            return process.communicate(timeout=SECONDS_MAX)[0].strip()

    def stop(self) -> None:
        for daemon in self.daemons.values():
            daemon.terminate()
        statuses = [daemon.wait(SECONDS_MAX) for daemon in self.daemons.values()]
        for ring in self.rings:
            ring.stop()
        assert not any(statuses)


@pytest.fixture
def cluster(public_directory: Path) -> Iterator[UnprivilegedNodes]:
    created = UnprivilegedNodes(public_directory)
    try:
        created.start()
        yield created
    finally:
        created.stop()


def test_users_are_isolated_across_nodes(cluster: UnprivilegedNodes) -> None:
    with cluster.run(0, ANN, WRITER) as writer:
        assert writer.stdout is not None
        assert writer.stdout.readline() == "written\n"
        assert cluster.ask(1, ANN, READER) == "b'1'"
        assert cluster.ask(2, BOB, READER) == "ACCESS"
        assert cluster.ask(2, 1003, READER) == "ACCESS"
        writer.communicate("")
    for index in range(3):
        cluster.wait_for(index, f"res=allow uid={ANN}", "audit.log")
    for stranger in (BOB, 1003):
        cluster.wait_for(2, f"res=deny uid={stranger}", "audit.log")


@pytest.mark.slow
def test_operator_sees_objects_and_host_names_that_may_change(cluster: UnprivilegedNodes) -> None:
    def run(*arguments: str | Path) -> str:
        argv = [PROGRAM.removesuffix("-aisd"), *arguments]
        done = subprocess.run(argv, capture_output=True, text=True, user=DAEMON, check=False)
        return done.stdout + done.stderr

    with cluster.run(0, ANN, WRITER) as writer:
        assert writer.stdout is not None
        assert writer.stdout.readline() == "written\n"
        lister = "from unisono.cli.main import main\nmain(['ais', 'list', '--admin'])"
        assert "sessions" in cluster.ask(1, 0, lister)
        writer.communicate("")
    status = run("ais", "status", "--instance", cluster.path(0))
    assert "host1, host2, host3" in status
    assert "node" not in status
    state = cluster.path(0) / "ais-state"
    assert "the members are host1, host2, host3" in run("admin", "remove-member", state, "node3")
    run("admin", "remove-member", state, "host3")
    report = json.loads(run("admin", "status", state, "--json"))
    assert report["removed"] == ["host3"]
    cluster.stop()
    for ring in cluster.rings:  # the voters swap their names, and the third gets a new one
        file = ring.directory / "corosync.conf"
        text = file.read_text().replace("host1", "node2").replace("host2", "node1")
        file.write_text(text.replace("host3", "spare"))
    cluster.start()
    assert cluster.ask(2, ANN, READER) == "b'1'"
    renamed = json.loads(run("admin", "status", state, "--json"))
    names = {"host1": "node2", "host2": "node1", "host3": "spare"}
    assert {each["id"]: (each["name"], each["role"]) for each in renamed["members"]} == {
        each["id"]: (names[each["name"]], each["role"]) for each in report["members"]
    }


def test_configuration_reload_is_atomic(
    cluster: UnprivilegedNodes,
) -> None:
    file = cluster.path(0) / "aisd.conf"
    text = file.read_text()
    file.write_text(text.replace(f"uid={BOB}", "uid=nobody-knows-him"))
    cluster.daemons[0].send_signal(signal.SIGHUP)
    cluster.wait_for(0, "aisd.conf:5: ais.admit: found uid=nobody-knows-him")
    cluster.wait_for(0, "keeping the previous configuration")
    file.write_text(text + "quota {\n    locks_per_user: 5\n}\n")
    cluster.daemons[0].send_signal(signal.SIGHUP)
    cluster.wait_for(0, "raise ais.version above 1")
    file.write_text(text.replace(f"admit: uid={BOB}", "version: 2"))
    cluster.daemons[0].send_signal(signal.SIGHUP)
    cluster.wait_for(0, "Configuration reloaded")
    assert cluster.ask(0, BOB, READER) == "ACCESS"
    assert cluster.ask(0, ANN, READER) == "NOT_EXIST"
