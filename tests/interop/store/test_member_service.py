"""unisono-member.service without a configuration file, beside daemons that do not know its user.

A shell loop stands in for systemd. It takes the commands, the environment and the restart policy
from the unit, and runs the member as `nobody`.
"""

import re
from collections.abc import Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager
from pathlib import Path

import pytest

from tests.rigs.namespaces.ring import BIN, MakeLab, RingLab
from tests.rigs.namespaces.secure import install_key
from tests.rigs.processes.programs import Process, running
from tests.sam.trees import wait_until

pytestmark = pytest.mark.long

UNIT = (Path(__file__).parents[3] / "packaging/systemd/unisono-member.service").read_text()
SOCKET = "/run/unisono-member/member.sock"
NOBODY, OTHER_USER = 65_534, 4_242
LOCK = str(BIN / "unisono"), "lock", "job"


def read_setting(name: str) -> list[str]:
    return re.findall(f"(?m)^{name}=(.*)", UNIT)


def as_user(uid: int) -> str:
    capability = "+dac_read_search"  # the checkout may be in a private directory
    return (
        f"setpriv --reuid {uid} --regid {uid} --clear-groups --inh-caps {capability} "
        f"--ambient-caps {capability}"
    )


@contextmanager
def run_service(lab: RingLab, n: int) -> Iterator[None]:
    (prepare,), (user,) = read_setting("ExecStartPre"), read_setting("User")
    assert prepare.startswith("-+"), "it must run as root, and its failure must not count"
    script = f"""
        export PATH={BIN}:$PATH {" ".join(read_setting("Environment"))}
        export UNISONO_MEMBER_DATA_DIR=/run/store
        install -d -o {NOBODY} -m 700 /run/store
        install -d -o {NOBODY} -m {read_setting("RuntimeDirectoryMode")[0]} /run/unisono-member
        umask {read_setting("UMask")[0]}
        for _ in $(seq 100); do
            {prepare[2:].replace(user, "nobody")}
            {as_user(NOBODY)} {read_setting("ExecStart")[0]}
            case $? in 0|{read_setting("RestartPreventExitStatus")[0].replace(" ", "|")}) exit; esac
            sleep {read_setting("RestartSec")[0]}
        done
    """
    with spawn(lab, n, "sh", "-c", script):
        yield


def spawn(lab: RingLab, n: int, *argv: str) -> AbstractContextManager[Process]:
    return running(*lab.network.host(n).command(*argv), process_group=0)


@pytest.mark.parametrize("kinds", ["ccc", pytest.param("uuu", marks=pytest.mark.slow)])
def test_enabling_the_service_gives_the_cluster_one_store(make_lab: MakeLab, kinds: str) -> None:
    lab = make_lab(kinds, totem={"token": 5_000})
    for n in lab.nodes:
        install_key(lab, n)
    lab.form()
    with ExitStack() as stack:
        stack.enter_context(run_service(lab, 1))
        wait_until(lab.network.host(1).path(SOCKET).exists)
        alone = lab.run(1, *LOCK, "--timeout=2", "--", "true")
        assert alone.returncode == 69, "one node has formed a store of its own"

        for n in (2, 3):
            stack.enter_context(run_service(lab, n))
        ending = lab.run(1, LOCK[0], "admin", "end-lock-delay", "--yes", "--url", f"unix:{SOCKET}")
        assert ending.returncode == 0, ending
        assert lab.run(3, *LOCK, "--timeout=50", "--", "true").returncode == 0
        with spawn(lab, 1, *LOCK, "--", "sh", "-c", "touch /run/held; exec sleep 600"):
            wait_until(lab.network.host(1).path("/run/held").exists)
            assert lab.run(2, *LOCK, "--no-wait", "--", "true").returncode == 1

        outsider = lab.run(2, *as_user(OTHER_USER).split(), *LOCK, "--no-wait", "--", "true")
        assert outsider.returncode == 69
        assert "has to admit this user" in outsider.stderr

        lab.stop(3)  # a daemon forgets whom it has admitted
        lab.start(3)
        lab.wait_views()
        other = str(BIN / "unisono"), "lock", "other", "--timeout=50", "--", "true"
        assert lab.run(3, *other).returncode == 0, "the client must wait for the member's restart"
