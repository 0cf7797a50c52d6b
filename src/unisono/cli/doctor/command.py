"""The arguments and output of `unisono doctor`."""

import json
import re
import shutil
import sys
import textwrap
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Final

from msgspec import to_builtins

from unisono._base.errors import UnisonoError
from unisono._os.command import CommandParser, between, printable, report_error
from unisono.cli.doctor.daemons import (
    AIS,
    FENCING,
    RING,
    RUNS_COROSYNC,
    check_daemon,
    check_ring,
    find_ring_process,
)
from unisono.cli.doctor.last_minute import LastMinute, format_last_minute, read_last_minutes
from unisono.cli.doctor.member import MEMBER, PEER_REPORT_SECONDS, examine_member
from unisono.cli.doctor.report import Finding, Report, State
from unisono.cli.doctor.ring_rules import RECENT_MINUTES
from unisono.cli.target import Reading, Target, add_target
from unisono.cli.watch.store_panel import format_panel, summarize_store
from unisono.engine.commands.local_config import state_directory
from unisono.fencing.paths import find_fenced_instances
from unisono.store.server.admin.overview import Overview

EXIT_PROBLEMS_FOUND: Final = 1
MINUTES_MAX: Final = 1_000_000
ROWS_SHOWN_MAX: Final = 5
_NO_BREAK: Final = "\N{NO-BREAK SPACE}"


def parser() -> CommandParser:
    """Build the argument parser."""
    parser = CommandParser(
        "doctor",
        "Check a member of the store and, unless a URL names that member, unisonod, unisono-aisd "
        "and unisono-fenced on this host. Suggest a fix for each "
        "problem. For unisonod, this host comes first, even if the daemon is down or hung: its "
        "network, free space and limits, and whether the daemon could start again. Then the recent "
        "incidents of all nodes are analysed, and the settings that matter to sbd, DLM and "
        "Pacemaker. After a fencing or a crash, the last minute that unisonod saved is shown. "
        "A note names each check that was not possible. A daemon that "
        "is not configured is no problem, unless there is nothing to check.",
        {
            0: "the member and every configured daemon are healthy",
            EXIT_PROBLEMS_FOUND: "there is or recently was a problem, or a check failed",
        },
    )
    add_target(parser)
    parser.add_argument(
        "-c", dest="config", type=Path, metavar="FILE", help="configuration file of unisonod"
    )
    parser.add_argument(
        "--since",
        type=between(0, MINUTES_MAX, float),
        default=RECENT_MINUTES,
        metavar="MINUTES",
        help="also report faults that ended within this time; 0 checks only the present "
        f"(default {RECENT_MINUTES})",
    )
    parser.add_argument("--json", action="store_true", help="print the result as JSON")
    return parser


def diagnose(
    config: Path | None, instance: Path | None, minutes: float = RECENT_MINUTES
) -> dict[str, Report]:
    """Return the report of each daemon, by name."""
    further = [] if instance else find_fenced_instances()
    return {
        RING.name: check_ring(instance, config, minutes),
        AIS.name: check_daemon(AIS, instance),
        FENCING.name: check_daemon(FENCING, instance),
        **{f"{FENCING.name} in {each}": _check_further(each) for each in further},
    }


def _check_further(directory: Path) -> Report:
    """Check a further unisono-fenced, and name it in each finding."""
    report = check_daemon(FENCING, directory)
    findings = [each._replace(text=f"{directory}: {each.text}") for each in report.findings]
    return report._replace(findings=findings)


def _check_all(
    target: Target, reading: Reading | None, config: Path | None, minutes: float
) -> tuple[dict[str, Report], Sequence[LastMinute]]:
    instance, member = target.instance, examine_member(reading, minutes) if reading else None
    if reading and target.is_optional(reading):
        member = Report(State.UNKNOWN, notes=[reading.error])
    if member and target.is_named and not config:
        return {MEMBER: member}, ()
    reports = diagnose(config, instance, minutes)
    used = {name: each for name, each in reports.items() if each.state is not State.NOT_CONFIGURED}
    if member and not (config or target.has_daemon()):
        if used.pop(RING.name, None):  # Corosync's package brings a configuration file
            note = "it does not use unisonod, which has a configuration file but is not running"
            member = member._replace(notes=[*member.notes, note])
        return {MEMBER: member, **used}, ()
    ring = reports[RING.name]
    findings = [each for each in ring.findings if each.text != RUNS_COROSYNC.text]
    if len(findings) < len(ring.findings) and (member or len(used) > 1):  # they run on either ring
        note = f"{RUNS_COROSYNC.text}. {RUNS_COROSYNC.remedy}"
        reports[RING.name] = Report(State.NOT_CONFIGURED, findings, [*ring.notes, note])
    if member:
        reports[MEMBER] = member
    elif not used:
        place = f"in {instance}" if instance else "on this host"
        finding = Finding(
            f"No daemon is running or configured {place}, and no member was found",
            f"For a member, {target.url.advise()}. To try the daemons out, use `unisono dev run`",
        )
        reports[RING.name] = Report(State.NOT_CONFIGURED, [finding])
    state_dir = instance or state_directory(config)
    saved, notes = read_last_minutes(state_dir, minutes, find_ring_process(instance))
    reports[RING.name] = reports[RING.name]._replace(notes=[*reports[RING.name].notes, *notes])
    return reports, saved


def _wrap(line: str) -> str:
    """Fit a line to the terminal, if there is one, without splitting paths or commands."""
    if not sys.stdout.isatty():
        return line
    width = shutil.get_terminal_size().columns
    line = re.sub("`[^`]*`", lambda command: command[0].replace(" ", _NO_BREAK), line)
    return textwrap.fill(
        line, width, subsequent_indent="   ", break_long_words=False, break_on_hyphens=False
    ).replace(_NO_BREAK, " ")


def _format_text(
    reports: Mapping[str, Report], saved: Sequence[LastMinute], store: Overview | None
) -> Iterator[str]:
    for name, report in reports.items():
        yield f"{name:<15} {report.state}"
    yield ""
    if store:
        yield from format_panel(
            replace(summarize_store(store), problems=(), notes=()), ROWS_SHOWN_MAX
        )
        yield ""
    for minute in saved:
        yield from map(_wrap, format_last_minute(minute))
    findings = [finding for report in reports.values() for finding in report.findings]
    for number, finding in enumerate(findings, 1):
        yield _wrap(f"{number}. {printable(finding.text)}.")
        yield _wrap(f"   {printable(finding.remedy)}.")
    for name, report in reports.items():
        for note in report.notes:
            yield _wrap(f"Note on {name}: {printable(note)}.")
    if not findings:
        yield "No problems found."


def _format_json(
    reports: Mapping[str, Report],
    saved: Sequence[LastMinute],
    store: Overview | None,
    *,
    is_ok: bool,
) -> str:
    daemons = {
        name: report._asdict() | {"findings": [finding._asdict() for finding in report.findings]}
        for name, report in reports.items()
    }
    result = {"ok": is_ok, "daemons": daemons, "last_minutes": saved}
    return json.dumps(result | ({"store": to_builtins(store)} if store else {}), indent=2)


def run(arguments: Sequence[str]) -> int:
    """Print the findings and return the exit status."""
    options = parser().parse_args(arguments)
    try:
        target = Target(options)
    except UnisonoError as error:
        return report_error("doctor", printable(str(error)), as_json=options.json)
    reading = next(reversed(target.read_once(PEER_REPORT_SECONDS)), None)
    store = reading.store if reading else None
    reports, saved = _check_all(target, reading, options.config, options.since)
    is_ok = not any(report.findings for report in reports.values())
    if options.json:
        print(_format_json(reports, saved, store, is_ok=is_ok))
    else:
        print("\n".join(_format_text(reports, saved, store)))
    return 0 if is_ok else EXIT_PROBLEMS_FOUND
