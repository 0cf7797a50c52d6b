"""A laboratory for the runs of this folder: hosts with a unisonod each, and programs on them.

Interface:   `Lab(3)`; `lab.client(1, function, *arguments)` runs a function of the calling module
             in a process of its own on host 1.
See also:    tests/interop/lab.py, where other daemons take part and every wait is on an event.
Invariants:  hosts are namespaces without a name: nothing is left behind. What a run prints is for a
             person to judge; the module's docstring says what should be there.
"""

import argparse
import importlib
import json
import os
import re
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any, Final, Self

from tests.interop.attacker import inside
from tests.interop.conf import AUTHKEY, SECURE, Section, corosync_conf
from tests.interop.netns import Network, run
from unisono import ClusterError, blocking

ROOT: Final = Path(__file__).resolve().parents[3]
CONF_PATH: Final = "/etc/corosync/corosync.conf"
DAEMON: Final = (str(Path(sys.executable).with_name("unisonod")), "-f", "-c", CONF_PATH)
ENVIRONMENT: Final = {**os.environ, "PYTHONPATH": f"{ROOT}:{ROOT / 'src'}", "LC_ALL": "C"}
GO: Final = "go"


class Client:
    """A process that runs one function on a host; its standard output is read here."""

    def __init__(self, argv: Sequence[str], errors: Path) -> None:
        self._errors = errors
        with errors.open("wb") as file:
            self.process = subprocess.Popen(
                argv,
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                stderr=file,
                text=True,
                cwd="/",
                env=ENVIRONMENT,
            )

    def line(self) -> str:
        """The next line that it prints."""
        assert self.process.stdout is not None
        return self.process.stdout.readline().strip()

    def wait_ready(self) -> Self:
        """Wait until it has printed `ready`."""
        line = self.line()
        assert line == "ready", f"{line}\n{self.errors()}"
        return self

    def say(self, line: str) -> None:
        """Print a line to its standard input."""
        assert self.process.stdin is not None
        self.process.stdin.write(line + "\n")
        self.process.stdin.flush()

    def result(self, timeout: float = 90) -> str:
        """What it prints until it ends, and the end of its errors; who hangs is killed."""
        try:
            output = self.process.communicate(timeout=timeout)[0].strip()
        except subprocess.TimeoutExpired:
            self.kill()
            output = f"HANGS after {timeout} s"
        return "\n".join(filter(None, [output, self.errors()]))

    def errors(self, last: int = 4) -> str:
        """The last lines of its standard error."""
        return _tail(self._errors, last)

    def stop_for(self, seconds: float) -> None:
        """SIGSTOP, and SIGCONT after a while."""
        self.process.send_signal(signal.SIGSTOP)
        time.sleep(seconds)
        self.process.send_signal(signal.SIGCONT)

    def kill(self) -> None:
        self.process.send_signal(signal.SIGCONT)
        self.process.kill()
        self.process.wait(10)


class Lab:
    """`count` hosts, numbered from 1; the transport is `ust`, the secure one, or `udpu`."""

    def __init__(
        self,
        count: int = 3,
        transport: str = "ust",
        *,
        totem: Section | None = None,
        logging: Section | None = None,
    ) -> None:
        self.nodes = tuple(range(1, count + 1))
        self.daemons: dict[int, subprocess.Popen[bytes]] = {}
        self.clients: list[Client] = []
        ring = {**(SECURE if transport == "ust" else {}), **(totem or {})}
        self.conf = corosync_conf(self.nodes, transport, 4, ring, {"sched_rr": "no"}, logging)
        self.network = Network(count)
        for n in self.nodes:
            host = self.network.host(n)
            host.path(CONF_PATH).write_text(self.conf)
            key = host.path("/etc/corosync/authkey")
            key.touch(0o400)
            key.write_bytes(AUTHKEY)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        for client in self.clients:
            client.kill()
        for daemon in self.daemons.values():
            daemon.send_signal(signal.SIGCONT)
            daemon.kill()
            daemon.wait(10)
        self.network.close()

    # -- daemons ------------------------------------------------------------------------------

    def start(
        self, *nodes: int, prefix: Sequence[str] = (), env: dict[str, str] | None = None
    ) -> None:
        """Start the daemons of these hosts (default: all); `prefix` is a command around each."""
        for n in nodes or self.nodes:
            host = self.network.host(n)
            with host.path("/run/daemon.log").open("ab") as log:
                self.daemons[n] = subprocess.Popen(
                    host.command(*prefix, *DAEMON),
                    stdin=subprocess.DEVNULL,
                    stdout=log,
                    stderr=log,
                    cwd="/",
                    env={**ENVIRONMENT, **(env or {})},
                )

    def stop(self, n: int, how: signal.Signals = signal.SIGTERM) -> int:
        """End a daemon and return its exit status."""
        daemon = self.daemons.pop(n)
        daemon.send_signal(how)
        return daemon.wait(20)

    def signal(self, how: signal.Signals, *nodes: int) -> None:
        for n in nodes or self.nodes:
            self.daemons[n].send_signal(how)

    def log(self, n: int, last: int = 5) -> str:
        """The last lines of what the daemon printed."""
        return _tail(self.network.host(n).path("/run/daemon.log"), last)

    def run(self, n: int, script: str) -> str:
        """What a line of shell prints on a host; its exit status does not matter."""
        return run(self.network.host(n).command("sh", "-c", f"{{ {script}\n}} 2>&1; true")).strip()

    # -- what is to be seen -------------------------------------------------------------------

    def status(self, n: int, timeout: float = 5) -> dict[str, Any]:
        """What the daemon says of itself; `error` when it says nothing."""
        try:
            with (
                inside(self.network.host(n)),
                blocking.connect(protocol="stream", timeout=timeout) as node,
            ):
                return node.status()
        except (ClusterError, OSError) as error:
            return {"error": f"{type(error).__name__} {error}"}

    def daemon_status(self, n: int, key: str) -> Any:
        """One value of the status below `daemon`."""
        return self.status(n).get("daemon", {}).get(key)

    def members(self, n: int) -> list[int] | None:
        """The members of the ring, as the daemon of this host sees them."""
        members: list[int] | None = self.daemon_status(n, "members")
        return members

    def wait_ring(self, *nodes: int, timeout: float = 60) -> float:
        """Wait until these daemons (default: all) are in one ring; the seconds that it took."""
        wanted = sorted(nodes or self.nodes)
        begin = time.monotonic()
        while any(self.members(n) != wanted for n in wanted):
            if time.monotonic() - begin > timeout:
                found = "".join(f"\n-- {n}: {self.members(n)}\n{self.log(n, 15)}" for n in wanted)
                raise AssertionError(f"no ring of {wanted} after {timeout} s{found}")
            time.sleep(0.2)
        return round(time.monotonic() - begin, 1)

    def form(self) -> None:
        """Start all and wait for their ring."""
        self.start()
        self.wait_ring()

    def usage(self, n: int) -> dict[str, float]:
        return usage(self.daemons[n].pid)

    # -- clients and the network --------------------------------------------------------------

    def client(
        self, n: int, program: Callable[..., object], *arguments: object, prefix: Sequence[str] = ()
    ) -> Client:
        """Run `program`, a function of a module here, in a process of its own on host `n`."""
        module = sys.modules[program.__module__].__spec__
        assert module is not None, "run it as `python -m tests.system.hard.NAME`"
        text = json.dumps(arguments)
        runner = ("-u", "-B", "-m", "tests.system.hard.lab", module.name, program.__name__, text)
        return self.program(n, *prefix, sys.executable, *runner)

    def program(self, n: int, *argv: str) -> Client:
        """Run any command on host `n`."""
        host = self.network.host(n)
        errors = host.path(f"/run/client{len(self.clients)}.err")
        self.clients.append(Client(host.command(*argv), errors))
        return self.clients[-1]

    def filter(self, n: int, rule: str = "") -> None:
        """What host `n` does not let in, as a rule of nft(8); without one everything comes in."""
        nft = ["nsenter", "-t", str(self.network.host(n).pid), "--net", "--", "nft"]
        run([*nft, "flush", "ruleset"])
        if rule:
            chain = f"chain input {{ type filter hook input priority 0; {rule} drop\n }}"
            run([*nft, "-f", "-"], f"table inet lab {{ {chain}\n }}\n")


def usage(pid: int) -> dict[str, float]:
    """Resident memory, descriptors, threads and processor time of a process."""
    status = Path(f"/proc/{pid}/status").read_text()
    fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()

    def figure(name: str) -> int:
        found = re.search(rf"^{name}:\s+(\d+)", status, re.MULTILINE)
        return int(found[1]) if found else 0

    return {
        "rss_mb": round(figure("VmRSS") / 1024, 1),
        "descriptors": len(os.listdir(f"/proc/{pid}/fd")),
        "threads": figure("Threads"),
        "cpu_s": (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK"),
    }


def say(*words: object) -> None:
    """Print at once: runs are long, and are watched."""
    print(*words, flush=True)


def arguments(doc: str | None) -> argparse.ArgumentParser:
    """A parser whose help is the docstring of the module that runs."""
    form = argparse.RawDescriptionHelpFormatter
    return argparse.ArgumentParser(description=doc, formatter_class=form)


def _tail(file: Path, last: int) -> str:
    return "\n".join(file.read_text(errors="replace").splitlines()[-last:])


if __name__ == "__main__":
    name, function, values = sys.argv[1:]
    getattr(importlib.import_module(name), function)(*json.loads(values))
