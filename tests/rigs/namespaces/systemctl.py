"""Stands in for systemctl(1) on a virtual host, which has no systemd.

It follows the installed unit files: their commands, dependencies, order and readiness. It applies
no sandbox and restarts nothing. The verbs `boot` and `shutdown` are its own. The file is installed
as a program, so it imports only the standard library.
"""

import os
import shlex
import signal
import socket
import subprocess
import sys
import time
from collections import defaultdict
from collections.abc import Iterable
from contextlib import suppress
from functools import cache
from graphlib import TopologicalSorter
from pathlib import Path
from typing import Final

UNITS: Final = Path("/lib/systemd/system")
ENABLED: Final = Path("/etc/systemd/system/multi-user.target.wants")
ACTIVE: Final = Path("/run/units")
"""Has a file for each started unit, with the pid of its process if it has one."""
STOPPING: Final = Path("/run/stopping")
SECONDS_MAX: Final = 100


@cache
def settings(unit: str) -> dict[str, list[str]]:
    values = defaultdict(list)
    for file in (UNITS / unit, *sorted(UNITS.glob(f"{unit}.d/*.conf"))):
        for line in file.read_text().splitlines():
            key, _, value = line.partition("=")
            values[key].append(value)
    return values


def related(unit: str, *keys: str) -> set[str]:
    """Return the installed services that a unit names under these keys."""
    names = " ".join(value for key in keys for value in settings(unit)[key]).split()
    return {name for name in names if name.endswith(".service") and (UNITS / name).exists()}


def in_order(units: Iterable[str]) -> list[str]:
    chosen = sorted(units)
    earlier = {
        unit: [u for u in chosen if u in related(unit, "After") or unit in related(u, "Before")]
        for unit in chosen
    }
    return list(TopologicalSorter(earlier).static_order())


def is_active(unit: str) -> bool:
    return (ACTIVE / unit).exists() and Path("/proc", (ACTIVE / unit).read_text()).exists()


def active_units() -> list[str]:
    return [file.name for file in ACTIVE.glob("*.service") if is_active(file.name)]


def spawn(unit: str, command: str, **variables: str) -> "subprocess.Popen[bytes]":
    for name in settings(unit)["RuntimeDirectory"]:
        Path("/run", name).mkdir(exist_ok=True)
    files = [name.lstrip("-") for name in settings(unit)["EnvironmentFile"]]
    lines = [f". {file}" for file in files if Path(file).exists()]
    lines = [*map(shlex.join, map(shlex.split, settings(unit)["Environment"])), *lines]
    script = "\n".join(["set -a", *lines, f"exec {command.lstrip('-+')}"])
    with Path(f"/var/log/{unit}.log").open("ab") as log:
        return subprocess.Popen(
            ["sh", "-c", script],
            env={"PATH": "/usr/sbin:/usr/bin", "LANG": "C.UTF-8", **variables},
            cwd="/",
            stdin=subprocess.DEVNULL,
            stdout=log,
            stderr=log,
            start_new_session=True,
        )


def execute(unit: str, key: str) -> None:
    for command in settings(unit)[key]:
        if spawn(unit, command).wait(SECONDS_MAX) and key == "ExecStartPre" and command[0] != "-":
            sys.exit(f"{unit}: {command} failed")


def launch(unit: str) -> None:
    execute(unit, "ExecStartPre")
    (ACTIVE / unit).write_text("")
    for command in settings(unit)["ExecStart"]:
        address = ACTIVE / f"{unit}.notify"
        address.unlink(missing_ok=True)
        with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as notifications:
            notifications.bind(str(address))
            notifications.settimeout(SECONDS_MAX)
            (ACTIVE / unit).write_text(str(spawn(unit, command, NOTIFY_SOCKET=str(address)).pid))
            while settings(unit)["Type"] == ["notify"]:
                if b"READY=1" in notifications.recv(4096):
                    break


def terminate(unit: str) -> None:
    execute(unit, "ExecStop")
    if pid := (ACTIVE / unit).read_text():
        with suppress(ProcessLookupError):
            os.kill(int(pid), signal.SIGTERM)
        deadline = time.monotonic() + SECONDS_MAX
        while is_active(unit):
            if time.monotonic() > deadline:
                sys.exit(f"{unit} does not stop")
            time.sleep(0.05)
    (ACTIVE / unit).unlink()


def start(units: list[str]) -> None:
    for unit in units:  # grows while it is read
        units += related(unit, "Requires", "BindsTo", "Wants") - set(units)
    ACTIVE.mkdir(exist_ok=True)
    for unit in in_order(units):
        if not is_active(unit):
            launch(unit)


def stop(units: list[str]) -> None:
    for unit in units:  # grows while it is read
        bound = {u for u in active_units() if unit in related(u, "Requires", "BindsTo", "PartOf")}
        units += bound - set(units)
    for unit in reversed(in_order(units)):
        if is_active(unit):
            terminate(unit)


def main(arguments: list[str]) -> bool:
    verb, *names = (word for word in arguments if not word.startswith("-"))
    units = [name.removesuffix(".service") + ".service" for name in names]
    match verb:
        case "start":
            start(units)
        case "stop":
            stop(units)
        case "enable":
            for unit in units:
                (ENABLED / unit).write_text((UNITS / unit).read_text())
            start(units if "--now" in arguments else [])
        case "disable":
            for unit in units:
                (ENABLED / unit).unlink(missing_ok=True)
        case "is-active":
            return all(map(is_active, units))
        case "is-enabled":
            return all((ENABLED / unit).exists() for unit in units)
        case "is-system-running":
            print("stopping" if STOPPING.exists() else "running")
        case "list-unit-files":
            print(*(file.name for file in UNITS.glob("*.service")), sep="\n")
        case "boot":
            start([file.name for file in ENABLED.iterdir()])
        case "shutdown":
            STOPPING.touch()
            stop(active_units())
        case _:
            sys.exit(f"systemctl {verb} is not simulated")
    return True


if __name__ == "__main__":
    sys.exit(not main(sys.argv[1:]))
