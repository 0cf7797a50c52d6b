"""`unisono doctor`: explain why a cluster does not form, and suggest a fix."""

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

EXIT_PROBLEMS_FOUND: Final = 1
CHECK_TIMEOUT_SECONDS: Final = 60
"""Time limit for `unisonod -t`, which may block on name resolution."""
NON_ERROR_SUFFIXES: Final = (" (warning)", ": the daemon would wait for this to be resolved")
"""Suffixes of the `unisonod -t` output lines that are not errors."""
_REMEDIES: Final = {
    CsError.ACCESS: "Run `unisono doctor` as root",
    CsError.TIMEOUT: "If the daemon remains unresponsive, run `systemctl restart unisono`",
}
"""Remedies for a running daemon that does not return its status, by error code."""


def parser() -> CommandParser:
    """Build the argument parser."""
    parser = CommandParser(
        "doctor",
        "Explain why this node is not in a cluster or why the cluster has no quorum, and suggest "
        "a fix. If the daemon is running, its status is analysed. Otherwise the configuration "
        "file and the daemon's other prerequisites are checked.",
        {0: "no problems were found", EXIT_PROBLEMS_FOUND: "at least one problem was found"},
    )
    add_instance(parser)
    parser.add_argument("-c", dest="config", metavar="FILE", help="configuration file")
    parser.add_argument("--json", action="store_true", help="print the findings as JSON")
    return parser


def check_file(config: str | None, directory: Path | None) -> list[str]:
    """Run `unisonod -t` and return the errors that it reports."""
    program = find_program("unisonod")
    if program is None:
        return ["unisonod is not installed"]
    command = [program, "-t"]
    command += ["-c", config] if config else []
    command += ["--instance", str(directory)] if directory else []
    try:
        result = subprocess.run(
            command, capture_output=True, text=True, timeout=CHECK_TIMEOUT_SECONDS, check=False
        )
    except subprocess.TimeoutExpired:
        return [f"`unisonod -t` timed out after {CHECK_TIMEOUT_SECONDS} s; check the name server"]
    lines = [line for line in result.stderr.splitlines() if not line.endswith(NON_ERROR_SUFFIXES)]
    return lines if result.returncode else []


def is_corosync(directory: Path | None) -> bool:
    """Return True if the libqb CPG socket accepts connections.

    When the stream socket is missing, this means that Corosync is running instead of unisonod.
    """
    try:
        connect_stream(cpg_endpoint(directory)).close()
    except UnisonoError:
        return False
    return True


def diagnose(config: str | None, directory: Path | None) -> Iterator[Finding]:
    """Yield all problems on this node, with causes before their consequences."""
    try:
        status = sample(directory, 0)
    except ConnectionLost as failure:
        if is_corosync(directory):
            yield Finding(
                "This node is running Corosync, not unisonod",
                "Use Corosync's tools instead: `corosync-quorumtool`, `corosync-cfgtool -s`",
            )
            return
        errors = check_file(config, directory)
        for error in errors:
            yield Finding(error.removeprefix("unisonod: "), "Fix this error, then start the daemon")
        if not errors:
            yield Finding(
                str(failure),
                "Run `systemctl start unisono`; if the daemon exits again, check `journalctl -u "
                "unisono`",
            )
    except ClusterError as failure:  # the daemon is running, so its files are not the cause
        yield Finding(
            str(failure), _REMEDIES.get(failure.code, "Check `journalctl -u unisono` for details")
        )
    else:
        yield from examine(status)


def run(arguments: Sequence[str]) -> int:
    """Print the findings and return the exit status."""
    options = parser().parse_args(arguments)
    findings = list(diagnose(options.config, options.instance))
    if options.json:
        print(json.dumps([finding._asdict() for finding in findings], indent=2))
    else:
        for number, finding in enumerate(findings, 1):
            print(f"{number}. {finding.text}.\n   {finding.remedy}.")
        if not findings:
            print("No problems found: all configured nodes are in the ring, and it has quorum.")
    sys.stdout.flush()
    return EXIT_PROBLEMS_FOUND if findings else 0
