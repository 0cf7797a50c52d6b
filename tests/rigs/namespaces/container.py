"""Containers that boot a Debian tree with its real systemd, for tests that need no kernel.

Each container writes to its own overlay, so the tree is never modified. It has no watchdog device
and no route out, and cannot load modules or set the clock. Needs root and systemd-nspawn.
"""

import subprocess
import tempfile
import time
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from pathlib import Path

NAMES = ("one", "two", "three")
SECONDS_MAX = 180
POLL_SECONDS = 0.2
MASKED = ("systemd-networkd", "systemd-networkd-wait-online", "ssh", "console-getty")
# The container gets a cgroup of its own, which it sees as the root of a pure cgroup v2 hierarchy.
BOOT = """
work=$1 tree=$2 cgroup=$3; shift 3
echo $$ >"$cgroup/cgroup.procs"
exec unshare --mount-proc --cgroup --pid --fork sh -ec '
    mount -t cgroup2 cgroup2 /sys/fs/cgroup
    mount -t tmpfs tmpfs /run
    mkdir "$0/upper" "$0/work" "$0/root"
    mount -t overlay overlay -o "lowerdir=$1,upperdir=$0/upper,workdir=$0/work,volatile" "$0/root"
    shift
    exec systemd-nspawn --directory "$0/root" "$@"' "$work" "$tree" "$@"
"""
LAYER = """
mkdir upper work root
mount -t overlay overlay -o "lowerdir=$1,upperdir=upper,workdir=work,volatile" root
mount -t proc proc root/proc
mount --bind -o ro "$2" root/mnt
env -i PATH=/usr/sbin:/usr/bin LANG=C.UTF-8 chroot root sh -ec "$3"
"""
NSPAWN_OPTIONS = (
    "--boot", "--quiet", "--register=no", "--keep-unit", "--private-network", "--console=pipe",
    "--link-journal=no", "--resolv-conf=off", "--timezone=off", "--capability=CAP_IPC_LOCK",
)  # fmt: skip


class Container:
    """A booted container. `pid` is the process ID of its systemd on the host."""

    def __init__(self, name: str, pid: int) -> None:
        self.name = name
        self.pid = pid

    def run(self, script: str) -> tuple[int, str]:
        """Run a shell script as root, and return its exit status and its combined output."""
        command = ["nsenter", "--all", "--target", str(self.pid), "env", "-i", "HOME=/root"]
        command += ["PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin", "LANG=C.UTF-8"]
        with tempfile.TemporaryFile("w+") as output:  # background processes would hold a pipe open
            status = subprocess.call(
                [*command, "bash", "-ec", script],
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=output,
                timeout=SECONDS_MAX,
            )
            output.seek(0)
            return status, output.read().strip()

    def check(self, script: str) -> str:
        """Run a shell script that must succeed, and return its output."""
        status, output = self.run(script)
        assert status == 0, f"{self.name}: status {status} from {script}\n{output}"
        return output

    def wait_until(self, condition: str) -> None:
        """Repeat a shell command until it succeeds."""
        deadline = time.monotonic() + SECONDS_MAX
        while (result := self.run(condition))[0]:
            assert time.monotonic() < deadline, f"{self.name}: never true: {condition}\n{result[1]}"
            time.sleep(POLL_SECONDS)

    def path(self, path: str) -> Path:
        """Return the host's path to a file in the container. Absolute symlinks lead outside."""
        return Path(f"/proc/{self.pid}/root{path}")


def build_layer(directory: Path, tree: Path, files: Path, script: str) -> Path:
    """Run a script in `tree`, with `files` at /mnt, and return its changes, kept in `directory`."""
    command = ["unshare", "--mount", "--net", "--pid", "--fork", "--kill-child", "sh", "-ec", LAYER]
    subprocess.run([*command, "sh", tree, files, script], check=True, cwd=directory)
    return directory / "upper"


@contextmanager
def containers(
    tree: Path, count: int = 1, shared: Sequence[Path] = (), layer: Path | None = None
) -> Iterator[list[Container]]:
    """Boot containers named `NAMES` at 192.0.2.1 and up, and destroy them afterwards.

    Args:
        tree: The root file system.
        count: The number of containers.
        shared: Host directories that appear read-only under the same path in every container.
        layer: Changes to the tree, from `build_layer`.
    """
    lower = f"{layer}:{tree}" if layer else str(tree)
    with ExitStack() as stack:
        booted = [stack.enter_context(_boot(lower, name, shared)) for name in NAMES[:count]]
        _connect(booted)
        for container in booted:
            container.wait_until("systemctl is-system-running --wait | grep -E 'running|degraded'")
        yield booted


@contextmanager
def _boot(lower: str, name: str, shared: Sequence[Path]) -> Iterator[Container]:
    with tempfile.TemporaryDirectory(prefix="unisono-container-") as work, _cgroup() as cgroup:
        console = Path(work, "console")
        options = [*NSPAWN_OPTIONS, f"--machine={name}", *(f"--bind-ro={path}" for path in shared)]
        options += [f"systemd.mask={unit}.service" for unit in MASKED]
        with console.open("w") as output:
            process = subprocess.Popen(
                ["sh", "-ec", BOOT, "sh", work, lower, cgroup, *options],
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=output,
            )
        try:
            init = cgroup / "payload" / "init.scope" / "cgroup.procs"
            deadline = time.monotonic() + SECONDS_MAX
            while not (init.exists() and (pids := init.read_text().split())):
                assert process.poll() is None and time.monotonic() < deadline, console.read_text()
                time.sleep(POLL_SECONDS)
            yield Container(name, int(pids[0]))
        finally:
            (cgroup / "cgroup.kill").write_text("1")
            process.kill()
            process.wait()


@contextmanager
def _cgroup() -> Iterator[Path]:
    mounts = (line.split() for line in Path("/proc/mounts").read_text().splitlines())
    hierarchy = next(mount[1] for mount in mounts if mount[2] == "cgroup2")
    cgroup = Path(tempfile.mkdtemp(prefix="unisono-", dir=hierarchy))
    cgroup.chmod(0o755)
    try:
        yield cgroup
    finally:
        while "populated 1" in (cgroup / "cgroup.events").read_text():
            time.sleep(POLL_SECONDS)
        for events in sorted(cgroup.rglob("cgroup.events"), key=lambda path: -len(path.parts)):
            events.parent.rmdir()


def _connect(booted: Sequence[Container]) -> None:
    """Join the containers by a bridge inside the first, so that the host's network is untouched."""
    first, *others = booted
    first.check("ip link add eth0 address 52:54:00:00:00:fe type bridge")
    for other in others:
        ends = [other.name, "netns", str(first.pid), "type", "veth", "peer", "eth0", "netns"]
        subprocess.run(["ip", "link", "add", *ends, str(other.pid)], check=True)
        first.check(f"ip link set {other.name} master eth0 up")
    for number, container in enumerate(booted, 1):
        container.check(f"ip address add 192.0.2.{number}/24 dev eth0; ip link set eth0 up")
