"""Inject faults into five real daemons, and compare Unisono's availability with Corosync's.

Run `python -m bench.engine.faults` as root. See bench/README.md for the metrics and the verdicts.
"""

import argparse
import json
import re
import subprocess
import sys
import threading
import time
from collections.abc import Sequence
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Final

from bench.engine.cluster import COROSYNC, ENGINES, Daemons, compiled
from bench.engine.observations import Observations
from bench.engine.scenarios import FAULTS, NODES, OBSERVERS, PARTNER, VICTIM, Fault, Mode, slow_disk
from bench.jobs import Job, load, markdown_table, prepare_process, run_jobs, sleep, sleep_until
from bench.results import ROOT, Metrics
from tests.rigs.namespaces.ring import UNISONO

PROBE_INTERVAL_MS: Final = 250
STALL_SECONDS: Final = 1.0
"""Gaps between deliveries that are longer than this count as stalled time."""
WARM_UP_SECONDS: Final = 3.0
DOCTOR_LEAD_SECONDS: Final = 4.0
"""Time before the end of the fault at which `unisono doctor` is started."""
DOCTOR_SECONDS_MAX: Final = 20.0
READMISSION_SECONDS_MAX: Final = 90.0
SETTLE_SECONDS: Final = 3.0
"""Time for which the complete ring must deliver messages before a cell ends."""
TOLERANCE_FACTOR: Final = 1.25
TOLERANCES: Final = {"stalled_s": 1.5, "longest_gap_s": 1.0, "latency_s": 0.1, "ring_changes": 2}
"""A metric may exceed Corosync's by `TOLERANCE_FACTOR` plus this amount."""
DIAGNOSED_SHARE_MIN: Final = 0.9
PHASES: Final = ("during", "after")
_BOOT_SLOTS: Final = threading.Semaphore(2)
"""If many clusters start at once, their daemons record pauses that doctor later reports."""


class Cell:
    """One run of one fault, in one mode, on one engine."""

    def __init__(self, fault: Fault, mode: Mode, engine: str, options: argparse.Namespace) -> None:
        self.labels = {"fault": fault.name, "mode": str(mode), "engine": engine}
        self.name = ", ".join(self.labels.values())
        self._fault, self._mode, self._engine = fault, mode, engine
        self._seconds: float = options.seconds
        self._logs: Path = options.output / "logs" / re.sub(r"\W+", "-", self.name)

    def measure(self) -> Metrics:
        with Daemons(self._engine, len(NODES), self._fault.links) as cluster:
            try:
                self._boot(cluster)
                return self._run(cluster) | {"seconds": self._seconds}
            finally:
                cluster.save_logs(self._logs)

    def _boot(self, cluster: Daemons) -> None:
        if self._fault.inject is slow_disk:
            cluster.lab.environment["LD_PRELOAD"] = compiled("slow_disk.c", "-shared", "-fPIC")
        running = [n for n in NODES if n not in self._mode.joiners]
        sender, *watchers = (VICTIM, *OBSERVERS) if self._fault.is_client else OBSERVERS
        with _BOOT_SLOTS:
            cluster.start(*running)
            cluster.observe(sender, *cluster.probe("send", PROBE_INTERVAL_MS))
            for n in watchers:
                cluster.observe(n, *cluster.probe("watch"))
            cluster.require("the daemons to start", lambda seen: seen.rings)
        cluster.prioritize()
        cluster.wait_for_ring(running)
        sleep(WARM_UP_SECONDS)

    def _run(self, cluster: Daemons) -> Metrics:
        start = time.monotonic()
        with ExitStack() as fault:
            if self._fault.needs_daemon:
                cluster.start(*self._mode.joiners)
            fault.enter_context(self._fault.inject(cluster, self._mode.victims))
            cluster.start(*self._mode.joiners)
            cluster.prioritize()
            sleep_until(start + self._seconds - DOCTOR_LEAD_SECONDS)
            doctors = self._start_doctor(cluster, "during")
            sleep_until(start + self._seconds)
            exited = cluster.exited()
        repaired = time.monotonic()
        cluster.start(*NODES)
        cluster.prioritize()
        readmission = _wait_for_readmission(cluster, repaired)
        result = _metrics(cluster, start, repaired) | {"readmission_s": readmission}
        result["exited"] = [n for n in exited if not (n == VICTIM and self._fault.may_exit)]
        result["healthy_excluded"] = self._healthy_excluded(cluster, start)
        doctors += self._start_doctor(cluster, "after")
        for doctor in doctors:
            with suppress(subprocess.TimeoutExpired):
                doctor.wait(DOCTOR_SECONDS_MAX)
        if doctors and self._is_detectable(cluster):
            result["doctor"] = {phase: self._score(cluster, phase) for phase in PHASES}
        return result

    def _healthy_excluded(self, cluster: Daemons, start: float) -> list[int]:
        """Return the healthy nodes that left the ring, and so lost quorum even if unobserved."""
        healthy = set(NODES).difference(self._mode.victims)
        if self._fault.involves_partner or self._fault.inject is slow_disk:
            healthy.discard(PARTNER)
        departures = (cluster.observers[n].departures(start).values() for n in OBSERVERS)
        return sorted(healthy & {n for each in departures for nodes in each for n in nodes})

    def _start_doctor(self, cluster: Daemons, phase: str) -> list[subprocess.Popen[bytes]]:
        if self._engine == COROSYNC:
            return []
        node = VICTIM if self._fault.is_client else OBSERVERS[0]
        doctor = cluster.spawn(node, f"doctor-{phase}", UNISONO, "doctor", "--json")
        cluster.prioritize()
        return [doctor]

    def _is_detectable(self, cluster: Daemons) -> bool:
        """Return False if the fault was a slow disk that no daemon used."""
        return self._fault.inject is not slow_disk or any(
            cluster.file(n, "slow-disk-used").exists() for n in NODES
        )

    def _score(self, cluster: Daemons, phase: str) -> Metrics:
        """Return doctor's leading finding, and whether it has the right cause and nodes."""
        node = VICTIM if self._fault.is_client else OBSERVERS[0]
        finding = _leading_finding(cluster.file(node, f"doctor-{phase}.out"))
        cause, nodes = finding.get("cause"), set(finding.get("nodes", ()))
        causes = [*self._fault.causes, *(self._fault.causes_during if phase == "during" else ())]
        culprits = {VICTIM, PARTNER} if self._fault.involves_partner else {VICTIM}
        has_right_nodes = nodes == culprits or not self._mode.has_healthy_majority
        is_right = cause in causes and has_right_nodes
        return {"right": is_right, "cause": cause, "nodes": sorted(nodes), "text": finding["text"]}


def _leading_finding(output: Path) -> Metrics:
    try:
        findings = json.loads(output.read_text())["daemons"]["unisonod"]["findings"]
    except ValueError:
        return {"text": "doctor printed no JSON"}
    return findings[0] if findings else {"text": "no findings"}


def _wait_for_readmission(cluster: Daemons, repaired: float) -> float | None:
    """Return the seconds from the repair until the ring was complete for good, or None."""

    def is_stable(seen: Observations) -> bool:
        now = time.monotonic()
        return (
            seen.members == set(NODES)
            and now - max(repaired, seen.rings[-1].time) > SETTLE_SECONDS
            and not seen.stalled(now - SETTLE_SECONDS, now, STALL_SECONDS)
        )

    if not cluster.wait(is_stable, READMISSION_SECONDS_MAX):
        return None
    completed = max(seen.rings[-1].time for seen in cluster.observers.values())
    return round(max(0, completed - repaired), 1)


def _metrics(cluster: Daemons, start: float, repaired: float) -> Metrics:
    """Return the worst value of each metric among the observers."""
    end = time.monotonic()
    cluster.refresh()
    observers = cluster.observers.values()
    latencies = [seen.median_latency(start, repaired) for seen in observers]
    return {
        "stalled_s": round(max(seen.stalled(start, end, STALL_SECONDS) for seen in observers), 1),
        "longest_gap_s": round(max(max(seen.gaps(start, end)) for seen in observers), 1),
        "latency_s": round(max(repaired - start if s is None else s for s in latencies), 3),
        "ring_changes": max(seen.ring_changes(start) for seen in observers),
        "quorum_losses": max(seen.quorum_losses(start) for seen in observers),
        "rings": cluster.observers[OBSERVERS[0]].timeline(start),
    }


def failures(result: Metrics, control: Metrics | None) -> list[str]:
    """Return the reasons why a cell of Unisono fails, given Corosync's cell of the same row."""
    if "error" in result:
        return [result["error"]]
    reasons = [f"the daemon or observer on node {n} exited" for n in result["exited"]]
    if result["readmission_s"] is None:
        reasons.append(f"no stable, complete ring {READMISSION_SECONDS_MAX:.0f} s after the repair")
    has_healthy_majority = Mode(result["mode"]).has_healthy_majority
    if has_healthy_majority and result["quorum_losses"]:
        reasons.append("the healthy majority lost quorum")
    reasons += [f"the healthy node {n} was excluded" for n in result.get("healthy_excluded", ())]
    if control is None or "error" in control:
        return [*reasons, "no result of Corosync to compare with"]
    limits = {name: control[name] * TOLERANCE_FACTOR + slack for name, slack in TOLERANCES.items()}
    if control["stalled_s"]:
        # A stalled sender takes no samples, so the median would flatter it.
        del limits["latency_s"]
    if result["stalled_s"] + TOLERANCES["stalled_s"] < control["stalled_s"]:
        del limits["ring_changes"]  # changing the ring is better than stalling it
    if not has_healthy_majority:
        limits["quorum_losses"] = control["quorum_losses"]
    return reasons + [
        f"{name} is {result[name]}, Corosync's is {control[name]}"
        for name, limit in limits.items()
        if result[name] > limit
    ]


def _summary(result: Metrics) -> str:
    if "error" in result:
        return "error"
    readmission = "never" if result["readmission_s"] is None else result["readmission_s"]
    names = ("stalled_s", "longest_gap_s", "ring_changes", "quorum_losses")
    return " / ".join(map(str, [*(result[name] for name in names), readmission]))


def _describe(result: Metrics) -> str:
    scores = result.get("doctor", {})
    return _summary(result) + "".join(
        f"; doctor {phase}: {'right' if score['right'] else 'wrong'}"
        for phase, score in scores.items()
    )


def report(results: Sequence[Metrics]) -> tuple[str, bool]:
    """Return the report in Markdown, and whether all targets are met."""
    cells = {(r["fault"], r["mode"], r["engine"]): r for r in results}
    rows, problems, misdiagnoses = [], [], []
    for row in ((fault.name, str(mode)) for fault in FAULTS for mode in fault.modes):
        control = cells.get((*row, COROSYNC))
        texts, marks = [_summary(control) if control else ""], []
        for engine in ENGINES[1:]:
            if not (result := cells.get((*row, engine))):
                texts.append("")
                continue
            name, reasons = ", ".join((*row, engine)), failures(result, control)
            texts.append(f"**{_summary(result)} FAIL**" if reasons else _summary(result))
            problems += [f"* {name}: {'; '.join(reasons)}"] if reasons else []
            scores = result.get("doctor", {})
            marks.append("".join("+" if score["right"] else "-" for score in scores.values()))
            misdiagnoses += [
                f"* {name}, {phase}: {score['cause']} {score['nodes']}: {score['text']}"
                for phase, score in scores.items()
                if not score["right"]
            ]
        if any(texts):
            rows.append([*row, *texts, " ".join(mark or "n/a" for mark in marks)])
    diagnosis, is_diagnosed = _diagnosis_verdict(list(cells.values()))
    judged = sum(engine != COROSYNC for _, _, engine in cells)
    is_met = not problems and is_diagnosed
    sections = [
        "Each cell: seconds stalled / longest gap / ring changes / quorum losses / readmission.",
        markdown_table(["fault", "nodes", *ENGINES, "doctor"], rows),
        "\n".join(["Failed cells:", "", *problems]) if problems else "",
        "\n".join(["Wrong diagnoses:", "", *misdiagnoses]) if misdiagnoses else "",
        f"{'PASS' if is_met else 'FAIL'}: {judged - len(problems)} of {judged} cells pass. "
        + diagnosis,
    ]
    return "\n\n".join(filter(None, sections)) + "\n", is_met


def _diagnosis_verdict(results: Sequence[Metrics]) -> tuple[str, bool]:
    scores = [result["doctor"] for result in results if "doctor" in result]
    during, after = (sum(score[phase]["right"] for score in scores) for phase in PHASES)
    text = (
        f"Of {len(scores)} cells, doctor is right in {during} during the fault and in {after} "
        f"after it (target: {DIAGNOSED_SHARE_MIN:.0%})."
    )
    return text, min(during, after) >= DIAGNOSED_SHARE_MIN * len(scores)


def _parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0] if __doc__ else "")
    parser.add_argument("--jobs", type=int, default=8, help="concurrent clusters (default: 8)")
    parser.add_argument(
        "--only",
        type=re.compile,
        default="",
        metavar="REGEX",
        help="run only matching cells; a name looks like 'crash, one, running, unisono-ust'",
    )
    parser.add_argument(
        "--seconds", type=float, default=25, help="duration of each fault (default: 25)"
    )
    parser.add_argument(
        "--output",
        type=Path,
        default=ROOT / "build" / "faults",
        metavar="DIR",
        help="directory for results, report and logs (default: build/faults)",
    )
    parser.add_argument(
        "--reuse-corosync",
        action="store_true",
        help="reuse Corosync's results from the output directory, and measure only missing ones",
    )
    parser.add_argument(
        "--report",
        action="store_true",
        help="measure nothing; report the latest result of each cell in the output directory",
    )
    return parser.parse_args()


def _plan(
    options: argparse.Namespace, earlier: Sequence[Metrics]
) -> tuple[list[Job], list[Metrics]]:
    """Return the jobs to run, and the earlier results of Corosync that replace other jobs."""
    controls = {
        (result["fault"], result["mode"]): result
        for result in earlier
        if result["engine"] == COROSYNC and result.get("seconds") == options.seconds
    }
    jobs, reused = [], []
    for fault in FAULTS:
        for mode in fault.modes:
            control, *others = (Cell(fault, mode, engine, options) for engine in ENGINES)
            cells = [cell for cell in others if options.only.search(cell.name)]
            if not cells and not options.only.search(control.name):
                continue
            if options.reuse_corosync and (fault.name, mode) in controls:
                reused.append(controls[fault.name, mode])
            else:
                cells.insert(0, control)
            slots = max(1, options.jobs // 3) if fault.is_client else 1
            jobs += [Job(cell.labels, cell.measure, slots) for cell in cells]
    return jobs, reused


def main() -> int:
    """Run the matrix and print the report. Return 1 if a target is missed."""
    options = _parse_arguments()
    options.output.mkdir(parents=True, exist_ok=True)
    file = options.output / "results.jsonl"
    results = load(file)
    if not options.report:
        jobs, reused = _plan(options, results)
        prepare_process()
        results = reused + run_jobs(jobs, options.jobs, file, _describe)
    if not results:
        raise SystemExit("bench: no cells to report; check --only and --output")
    text, is_met = report(results)
    (options.output / "report.md").write_text(text)
    print(f"\n{text}\nLogs and doctor's output are in {options.output / 'logs'}.")
    return 0 if is_met else 1


if __name__ == "__main__":
    sys.exit(main())
