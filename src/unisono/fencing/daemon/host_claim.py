"""Keeps several daemons on one host, such as one for each guest cluster, out of each other's way.

A daemon with its own configuration file and its own PID file or instance directory is named after
that configuration file. The name selects its process group and its state directory. It cannot come
from the key or the address, because hosts that disagree about those must still meet and report it.
"""

from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from urllib.parse import quote

from unisono._daemon.daemon import STATE_DIR_MODE, STATUS_RUNNING, StartupError
from unisono._daemon.instance import Instance
from unisono._os.linux.process import AlreadyRunning, PidFile
from unisono.engine.client.instance import find_instance
from unisono.fencing.core.settings import ClusterSettings
from unisono.fencing.daemon.config_file import DEFAULT_FILE
from unisono.fencing.daemon.state_format import LOCK_NAME
from unisono.fencing.paths import FENCED_PID_FILES, FENCED_RUN_DIR, fenced_link_path


def choose_name(config_file: Path, instance: Instance) -> str:
    """Return the daemon's name, or "" if it uses the default group and state directory."""
    is_separate = instance.directory or str(instance.pid_file) not in FENCED_PID_FILES
    is_named = is_separate and config_file.name != Path(DEFAULT_FILE).name
    return config_file.name.removesuffix(".conf") if is_named else ""


@contextmanager
def claim(
    directory: Path | None, state_dir: Path, cluster: ClusterSettings | None
) -> Iterator[None]:
    """Lock what no two daemons may share, and let `confirm` and `doctor` find this one.

    Raises:
        StartupError: If another daemon uses the same sockets, state directory or group.
    """
    run_dir = directory or FENCED_RUN_DIR
    locks = {state_dir / LOCK_NAME: f"the state directory {state_dir}"}
    locks[run_dir / LOCK_NAME] = f"the directory {run_dir}"
    ring = find_instance(cluster.instance or None) if cluster else None
    if cluster:  # the records are kept by node, so a second member would stop the first
        path = (ring or FENCED_RUN_DIR) / f"fenced-group-{quote(cluster.group, safe='')}.lock"
        locks[path] = f"the cluster.group {cluster.group}"
    with ExitStack() as stack:
        for path, subject in locks.items():
            try:
                with suppress(OSError):  # fencing must work on a full or read-only file system
                    if path.parent == FENCED_RUN_DIR:
                        path.parent.mkdir(mode=STATE_DIR_MODE, exist_ok=True)
                    stack.callback(PidFile(str(path)).remove)
            except AlreadyRunning as error:
                text = (
                    f"another daemon uses {subject} ({error}); start each with its own -f "
                    "NAME.conf and -p, and give no two the same --instance, state_dir or "
                    "cluster.group"
                )
                raise StartupError(text, STATUS_RUNNING) from error
        if directory and cluster and not ring:
            with suppress(OSError):  # it exists already, or this is not root
                fenced_link_path(directory).symlink_to(directory)
        yield
