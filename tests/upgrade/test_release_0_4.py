"""The store, AIS and fencing refuse release 0.4.0, and it refuses them. Nothing is changed."""

import json
import re
import shutil
from collections.abc import Callable

import pytest

from tests.support.file_tree import read_tree
from tests.upgrade.ais import STATE_DIR, Ais
from tests.upgrade.deployment import Deployment
from tests.upgrade.fencing import Fencing
from tests.upgrade.hosts import CLIENT_HOST
from tests.upgrade.load import CREDENTIALS, DATA_DIR
from tests.upgrade.members import SERVED, StandaloneMembers
from tests.upgrade.refusal import assert_clients_refused, assert_refused, try_release
from tests.upgrade.releases import Release

pytestmark = [pytest.mark.slow, pytest.mark.interop, pytest.mark.timeout(600)]

Deploy = Callable[..., Deployment]
BACKUP = "/run/backup"
URL = ("--url", f"tls://{SERVED[0]}", "--credentials", CREDENTIALS, "--timeout", "120")


@pytest.fixture(params=[("head", "0.4.0"), ("0.4.0", "head")], ids="-refuses-".join)
def pair(request: pytest.FixtureRequest, release: Callable[[str], Release]) -> list[Release]:
    """Provide the release that the cluster runs, and the other one."""
    return [*map(release, request.param)]


def check_directory_and_peer(deployment: Deployment, other: Release, directory: str) -> None:
    """Start `other` on node 3, first with the node's data and then without any."""
    hosts, running = deployment.hosts, deployment.old
    path = hosts.path(3, directory)
    with hosts.outage(*deployment.outage_of(3)):
        deployment.stop(3)
        before = read_tree(path)
        with deployment.giving_up_clients(3) as clients:
            deployment.start(3, other)
            name = deployment.process(3)
            if isinstance(deployment, Ais):  # it keeps running, so that its status can say why
                hosts.wait("the daemon to refuse", lambda: "Not serving" in hosts.log(name))
                deployment.stop(3)
            else:
                assert hosts.wait_for_exit(name)
            # A daemon in the foreground has it both in its log and on its standard error.
            (refusal,) = {
                *re.findall("version mismatch.*(?:unchanged|discarded).*", hosts.log(name))
            }
            assert "format level" in refusal
            assert other.version in refusal and running.version in refusal
            assert read_tree(path) == before

            kept = path.rename(path.with_name("kept"))
            try_release(deployment, other, running, *clients)
        shutil.rmtree(path)
        kept.rename(path)
        deployment.start(3, running)
    deployment.check_cluster()


def assert_command_refused(deployment: Deployment, release: Release, *arguments: str) -> None:
    done = deployment.hosts.lab.run(1, release.command("unisono"), *arguments)
    assert done.returncode
    (error,) = done.stderr.splitlines()
    assert "version mismatch" in error


def test_store_is_refused(deploy: Deploy, pair: list[Release]) -> None:
    running, other = pair
    store = deploy(StandaloneMembers, running, running)
    store.boot()
    check_directory_and_peer(store, other, DATA_DIR)
    assert_clients_refused(store, other, running)
    if other.name == "head":  # the admin protocol is unchanged, so the new command can ask
        members = store.hosts.query(1, other, "admin", "status", DATA_DIR)["members"]
        assert {member["release"] for member in members} == {running.version}
    else:  # the old command does not know the member's socket, and reads the files
        assert_command_refused(store, other, "admin", "status", DATA_DIR)

    store.hosts.query(1, running, "admin", "backup", DATA_DIR, BACKUP)
    before = store.hosts.path(1, BACKUP).read_bytes()
    assert_command_refused(store, other, "admin", "restore", "--yes", BACKUP, "/run/restored")
    assert store.hosts.path(1, BACKUP).read_bytes() == before
    assert not store.hosts.path(1, "/run/restored").exists()


def test_ais_is_refused(deploy: Deploy, pair: list[Release]) -> None:
    running, other = pair
    ais = deploy(Ais, running, running)
    ais.boot()
    check_directory_and_peer(ais, other, STATE_DIR)
    assert_clients_refused(ais, other, running)


def test_fencing_peer_is_refused_until_all_hosts_are_replaced(
    deploy: Deploy, pair: list[Release]
) -> None:
    """The releases share the state directory and the agents' protocol."""
    running, other = pair
    fencing = deploy(Fencing, running, other)
    fencing.boot()
    assert_refused(fencing, other, running)
    fencing.replace_all(other)


def test_keys_are_carried_over_by_the_commands(
    deploy: Deploy, release: Callable[[str], Release]
) -> None:
    """This is the procedure of docs/how-to/upgrade.md, with the old credentials."""
    old, new = release("0.4.0"), release("head")
    store = deploy(StandaloneMembers, old, new)
    hosts, keys = store.hosts, {"colour": "green", "limits/web": {"rate": [1, 2.5]}}

    def write(release: Release, contents: dict[str, object]) -> None:
        for n in (1, 2, 3):
            store.start(n, release)
        for key, value in contents.items():
            arguments = ("--type", "json", *URL, "config", key, json.dumps(value))
            assert hosts.query(CLIENT_HOST, release, "data", "set", *arguments)["revision"]

    store.issue_credentials()
    write(old, keys)
    hosts.query(1, old, "admin", "backup", DATA_DIR, BACKUP)
    for n in (1, 2, 3):
        store.stop(n)
        for path in [*hosts.path(n, DATA_DIR).glob("main.*")]:
            path.rename(hosts.path(n, f"/run/{path.name}"))
    write(new, hosts.query(1, old, "admin", "show", BACKUP, "config"))
    entries = hosts.query(CLIENT_HOST, new, "data", "get", *URL, "config")["entries"]
    assert {each["key"]: each["value"] for each in entries} == keys
