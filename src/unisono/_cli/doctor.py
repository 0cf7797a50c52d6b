"""`unisono doctor`: says in words why a cluster does not form, and what to do."""

import json
import subprocess
import sys
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Final

from unisono._base.errors import ClusterError, ConnectionLost, CsError, UnisonoError
from unisono._cli.diagnosis import Finding, examine
from unisono._cli.main import find_program
from unisono._cli.status import sample
from unisono._client.discovery import connect_stream, cpg_endpoint
from unisono._runtime.cli_arguments import CommandParser, add_instance

STATUS_FOUND: Final = 1
SECONDS_MAX: Final = 60
"""For a check that resolves names."""
NO_FAULT: Final = (" (warning)", ": a start would wait for this")
"""How lines of `unisonod -t` end that are not about a fault."""
_REMEDIES: Final = {
    CsError.ACCESS: "Run `unisono doctor` as root",
    CsError.TIMEOUT: "If the daemon stays silent: `systemctl restart unisono`",
}
"""For a daemon that runs and does not say how it is."""


def parser() -> CommandParser:
    """The arguments."""
    parser = CommandParser(
        "doctor",
        "Say why this machine is not in a cluster, or the cluster has no quorum, and which command "
        "mends it. Asks the running daemon what it knows of the other nodes; without one, checks "
        "the configuration file and what else the daemon needs to start.",
        {0: "nothing is wrong", STATUS_FOUND: "something is wrong"},
    )
    add_instance(parser)
    parser.add_argument("-c", dest="config", metavar="FILE", help="configuration file")
    parser.add_argument("--json", action="store_true", help="print the findings as JSON")
    return parser


def check_file(config: str | None, directory: Path | None) -> list[str]:
    """What `unisonod -t` says is wrong; it knows what the daemon needs."""
    program = find_program("unisonod")
    if program is None:
        return ["unisonod is not installed"]
    command = [program, "-t"]
    command += ["-c", config] if config else []
    command += ["--instance", str(directory)] if directory else []
    try:
        done = subprocess.run(
            command, capture_output=True, text=True, timeout=SECONDS_MAX, check=False
        )
    except subprocess.TimeoutExpired:
        return [f"`unisonod -t` takes more than {SECONDS_MAX} s: is the name server there?"]
    lines = [line for line in done.stderr.splitlines() if not line.endswith(NO_FAULT)]
    return lines if done.returncode else []


def is_corosync(directory: Path | None) -> bool:
    """Whether a daemon answers that has no more than Corosync's sockets."""
    try:
        connect_stream(cpg_endpoint(directory)).close()
    except UnisonoError:
        return False
    return True


def look(config: str | None, directory: Path | None) -> Iterator[Finding]:
    """Everything that is wrong on this machine, causes first."""
    try:
        status = sample(directory, 0)
    except ConnectionLost as reason:
        if is_corosync(directory):
            yield Finding(
                "Corosync runs here, not unisonod",
                "Its own tools show more: `corosync-quorumtool`, `corosync-cfgtool -s`",
            )
            return
        errors = check_file(config, directory)
        for error in errors:
            yield Finding(error.removeprefix("unisonod: "), "Mend it, then start the daemon")
        if not errors:
            yield Finding(
                str(reason),
                "`systemctl start unisono`; if it ends again, `journalctl -u unisono` says why",
            )
    except ClusterError as reason:  # it runs: its files are no matter
        yield Finding(str(reason), _REMEDIES.get(reason.code, "`journalctl -u unisono` says more"))
    else:
        yield from examine(status)


def run(arguments: Sequence[str]) -> int:
    """Print what is wrong; 0 if nothing is."""
    given = parser().parse_args(arguments)
    findings = list(look(given.config, given.instance))
    if given.json:
        print(json.dumps([finding._asdict() for finding in findings], indent=2))
    else:
        for number, finding in enumerate(findings, 1):
            print(f"{number}. {finding.text}.\n   {finding.remedy}.")
        if not findings:
            print("Nothing is wrong: all nodes of the configuration are in the ring, with quorum.")
    sys.stdout.flush()
    return STATUS_FOUND if findings else 0
