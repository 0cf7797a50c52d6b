"""Starts a PostgreSQL primary that waits for either of two standbys to sync each commit."""

import os
import pwd
import secrets
import shutil
import signal
import subprocess
from contextlib import ExitStack
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any, Final

from tests.rigs.processes.programs import Process, free_ports, running, wait_until

USER: Final = "bench"


def find_programs() -> Path:
    """Return the directory of the PostgreSQL on the PATH, or else of Debian's newest."""
    if found := shutil.which("postgres"):
        return Path(found).resolve().parent
    if installed := [*Path("/usr/lib/postgresql").glob("*/bin/postgres")]:
        return max(installed, key=lambda path: float(path.parts[-3])).parent
    raise SystemExit("bench: PostgreSQL is missing: install it, or put `postgres` on the PATH")


def start(stack: ExitStack, parent: Path, *, tls: bool) -> tuple[list[Process], str]:
    """Return the three servers, and the connection string of the primary's socket or TLS port."""
    programs, ports = find_programs(), free_ports(3)
    directory = Path(stack.enter_context(TemporaryDirectory(dir=parent)))
    log, password = directory / "log", secrets.token_hex()
    (directory / "password").write_text(password)
    (directory / "passfile").touch(0o600)
    (directory / "passfile").write_text(f"*:*:*:{USER}:{password}\n")
    options: dict[str, Any] = {"cwd": directory, "log": log, "variables": {"PGPASSWORD": password}}
    if not os.geteuid():  # PostgreSQL refuses to run as root.
        nobody = pwd.getpwnam("nobody")
        options |= {"user": nobody.pw_uid, "group": nobody.pw_gid, "extra_groups": []}
        for path in directory, directory / "password":
            os.chown(path, nobody.pw_uid, nobody.pw_gid)

    def succeeds(program: str, *arguments: object) -> bool:
        with running(programs / program, *arguments, **options) as process:
            return process.wait() == 0

    def create(program: str, port: int, *arguments: object) -> None:
        if not succeeds(program, f"--pgdata={port}", f"--username={USER}", "--no-sync", *arguments):
            raise SystemExit(f"bench: {program} failed:\n{log.read_text()}")
        subprocess.run(["sync", "--file-system", directory], check=True)  # faster than each file

    def serve(port: int, *settings: str) -> Process:
        command = programs / "postgres", "-D", port, "-p", port, "-k", directory, "-h", "127.0.0.1"
        server = stack.enter_context(running(*command, *settings, **options))
        stack.callback(_stop, server)
        probe = "pg_isready", "-q", "-h", directory, "-p", port, "-U", USER, "-d", "postgres"
        wait_until(lambda: succeeds(*probe), process=server, log=log, pause=0.05)
        return server

    access = "--auth-local=trust", "--auth-host=scram-sha-256", "--pwfile=password"
    create("initdb", ports[0], *access, "--locale=C", "--encoding=UTF8")
    settings, host = ["--synchronous_standby_names=ANY 1 (*)"], f"host='{directory}'"
    if tls:
        key = "-newkey", "rsa:2048", "-nodes", "-keyout", "tls.key"
        with running(
            "openssl", "req", "-x509", *key, "-subj", "/CN=bench", "-out", "tls.crt", **options
        ) as openssl:
            openssl.wait()  # If it fails, so does the server, which shares its log.
        settings += ["--ssl=on", "--ssl_key_file=../tls.key", "--ssl_cert_file=../tls.crt"]
        host = f"host=127.0.0.1 sslmode=require passfile='{directory}/passfile'"
    servers = [serve(ports[0], *settings)]
    for port in ports[1:]:
        source = "--host=127.0.0.1", f"--port={ports[0]}"
        create("pg_basebackup", port, *source, "--checkpoint=fast", "--write-recovery-conf")
        servers.append(serve(port))
    return servers, f"{host} port={ports[0]} user={USER} dbname=postgres"


def _stop(server: Process) -> None:
    """Stop a server immediately. SIGKILL would leave its children and its shared memory behind."""
    server.send_signal(signal.SIGQUIT)
    server.wait()
