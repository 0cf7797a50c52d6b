"""Start the member, after the steps of a recovery that need it to be stopped."""

import os
import signal
import subprocess
import sys
import time
from pathlib import Path
from typing import Final

from common import read_metrics

REQUEST_SECONDS_MAX: Final = 600


def ask_peers(metric: str) -> bool:
    """Return True if any running member reports a value other than 0 for `metric`."""
    hosts = (peer.rpartition(":")[0] for peer in os.environ["UNISONO_MEMBER_PEERS"].split(","))
    return any(read_metrics(host).get(metric) for host in hosts)


def force_if_requested(data: Path) -> None:
    """Force a new cluster if the operator has just created the file that asks for it."""
    request = data.with_name("force-new-cluster")
    if not request.exists():
        return
    age = time.time() - request.stat().st_mtime
    # Forcing loses writes, so no later restart may repeat it or act on a forgotten request.
    request.unlink()
    os.sync()
    if age > REQUEST_SECONDS_MAX:
        print(f"Ignoring {request}, which is older than {REQUEST_SECONDS_MAX} s", flush=True)
    elif ask_peers("ready"):
        print(f"Ignoring {request}, because the other members have a majority", flush=True)
    else:
        subprocess.run(["unisono", "admin", "force-new-cluster", data, "--yes"], check=False)


def wait_for_backup(data: Path) -> None:
    """Wait until this member or another has data.

    A new cluster needs all of its members, so the others cannot start an empty one meanwhile. If
    they have data, this member has merely lost its volume, and must not wait for a backup.
    """
    if not has_data(data):
        print("Waiting for a backup: pipe it into `unisono admin restore -` here", flush=True)
    while not (has_data(data) or ask_peers("commit_index")):
        time.sleep(1)


def has_data(data: Path) -> bool:
    """Return True if the directory has a database that no restore is still writing."""
    return (data / "main.db").exists() and not (data / "restore-incomplete").exists()


def choose_listeners(addresses: str) -> dict[str, str]:
    """Return the variables with which a member serves each IP family of its pod.

    The kubelet probes the first of the pod's `addresses`.
    """
    hosts = [
        "[::]" if ":" in each else "0.0.0.0" for each in addresses.split(",")
    ]  # a pod has one network
    return {
        "UNISONO_MEMBER_SERVE": ",".join(f"{host}:7001" for host in hosts),
        "UNISONO_MEMBER_PROBE": f"{hosts[0]}:7002",
    }


def main() -> None:
    """Replace this process with the member."""
    signal.signal(signal.SIGTERM, lambda *_: sys.exit())  # process 1 has no default action
    data = Path(os.environ["UNISONO_MEMBER_DATA_DIR"])
    force_if_requested(data)
    if "--restore" in sys.argv and os.environ["HOSTNAME"].endswith("-0"):
        wait_for_backup(data)
    # Process 1 would lose a signal that arrives before the member is ready for it.
    signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGTERM])
    # During an upgrade, this script also reaches pods that set the listeners themselves.
    listeners = choose_listeners(os.environ.get("POD_IPS", ""))
    os.execvpe("unisono", ["unisono", "member"], listeners | os.environ)


if __name__ == "__main__":
    main()
