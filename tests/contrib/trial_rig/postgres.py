"""A PostgreSQL server for an application's own data. No fault touches it."""

import os
import shutil
import signal
import subprocess
from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path
from tempfile import TemporaryDirectory

from tests.contrib.trial_rig.environments import ROOT
from tests.contrib.trial_rig.processes import HOST
from tests.rigs.processes.programs import free_ports, running, wait_for_log


class Postgres:
    def __init__(self, stack: ExitStack, log: Path) -> None:
        subprocess.run(["bash", ROOT / "tools/setup.sh", "postgresql"], check=True)
        self._programs = max(Path("/usr/lib/postgresql").glob("*/bin"))
        # PostgreSQL refuses to run as root, and other users cannot enter pytest's directories.
        data = stack.enter_context(TemporaryDirectory())
        options = {"cwd": data, "user": None if os.geteuid() else "daemon"}
        shutil.chown(data, options["user"] or os.geteuid())
        command = [self._programs / "initdb", data, "--auth=trust", "--username=postgres"]
        command += ["--encoding=UTF8", "--no-sync"]
        subprocess.run(command, check=True, stdout=subprocess.DEVNULL, **options)
        self.port = free_ports(1, HOST)[0]
        self.url = f"postgresql://postgres@{HOST}:{self.port}/postgres"
        Path(data, "pg_hba.conf").write_text("host all all 127.0.0.0/8 trust\n")
        command = [self._programs / "postgres", "-D", data, "-h", HOST, "-p", self.port]
        command += ["--fsync=off", "--unix-socket-directories="]
        server = stack.enter_context(running(*command, log=log, **options))
        stack.callback(server.wait)
        stack.callback(server.send_signal, signal.SIGQUIT)  # which also stops its children
        wait_for_log(server, log, "ready to accept connections")

    def create_schema(self, dump: Path, migrate: Callable[[], object]) -> None:
        """Restore `dump`, or create it by calling `migrate`, which can take minutes."""
        if dump.exists():
            self._run("psql", "--file", dump)
        else:
            migrate()
            dump.write_text(self._run("pg_dump"))

    def query(self, statement: str) -> list[list[str]]:
        return [line.split("|") for line in self._run("psql", "-Atc", statement).splitlines()]

    def _run(self, program: str, *arguments: object) -> str:
        command = [self._programs / program, "--dbname", self.url, *arguments]
        return subprocess.check_output([*map(str, command)], text=True)
