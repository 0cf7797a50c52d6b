"""Generate the table of decisions in docs/explanation/fencing-protocol.md, from `decide`.

Usage: python -m tools.generate_fencing [--check]
"""

import sys
from typing import Final

from tools.pages import ROOT, fill_parts, finish
from unisono.fencing.core.backend import Outcome
from unisono.fencing.core.decision import (
    Decision,
    HostState,
    PowerState,
    Presence,
    Situation,
    Step,
    decide,
)
from unisono.fencing.wire.protocol import OFF, ON, REBOOT, STATUS

TARGET = ROOT / "docs" / "explanation" / "fencing-protocol.md"

HERE: Final = HostState(1, "kvm1", PowerState.OFF, is_unchanged=True)
IDLE: Final = HostState(2, "kvm2", PowerState.OFF, is_unchanged=True)
RUNNING_HERE: Final = HERE._replace(power_state=PowerState.ON, is_holder=True)
RUNNING: Final = IDLE._replace(power_state=PowerState.ON, is_holder=True)
INCOMING: Final = RUNNING_HERE._replace(power_state=PowerState.MIGRATING)
SILENT: Final = IDLE._replace(power_state=PowerState.NONE)
LOST: Final = SILENT._replace(presence=Presence.LOST)
FENCED: Final = SILENT._replace(presence=Presence.CONFIRMED)
SITUATIONS: Final = (
    ("the VM runs on `kvm2`", Situation(OFF, (HERE, RUNNING))),
    ("the VM has a managed save image on `kvm2`", Situation(
        OFF, (HERE, RUNNING._replace(power_state=PowerState.SAVED)))),
    ("the VM is migrating from `kvm2` to `kvm1`", Situation(OFF, (INCOMING, RUNNING))),
    ("the VM is migrating from `kvm2` to `kvm1`", Situation(REBOOT, (INCOMING, RUNNING))),
    ("the VM runs on `kvm2`, and was also started on `kvm1`", Situation(
        REBOOT, (RUNNING_HERE, RUNNING), placement=(2,))),
    ("no host has the VM on, in the first query or after a change on `kvm2`", Situation(
        OFF, (HERE, IDLE._replace(is_unchanged=False)))),
    ("no host has the VM on in two queries, and nothing changed in between", Situation(
        OFF, (HERE, IDLE))),
    ("the VM is off, and last ran on `kvm2`", Situation(ON, (HERE, IDLE), placement=(2, 1))),
    ("the VM is off, and last ran on `kvm2`, which has been fenced", Situation(
        ON, (HERE, FENCED), placement=(2, 1))),
    ("`kvm2` has been fenced, or is retired", Situation(OFF, (HERE, FENCED))),
    ("`kvm2` has been fenced, or is retired", Situation(STATUS, (HERE, FENCED))),
    ("`kvm2` has been fenced, or is retired", Situation(REBOOT, (HERE, FENCED))),
    ("`kvm2` has been fenced, but holds a managed save image of the VM", Situation(
        OFF, (HERE, FENCED._replace(is_holder=True)))),
    ("`kvm2` has the hook and is lost; `kvm1` owns the VM, which runs", Situation(
        REBOOT, (RUNNING_HERE, LOST._replace(is_excluded=True)))),
    ("`kvm2` has the hook and is lost; `kvm1` owns the VM, which is off", Situation(
        OFF, (HERE, LOST._replace(is_excluded=True)))),
    ("`kvm2` is lost and not fenced, and owns the VM", Situation(
        OFF, (HERE, LOST._replace(is_holder=True)))),
    ("`kvm2` is lost and not fenced, and the VM was migrating to it", Situation(
        REBOOT, (RUNNING_HERE, LOST._replace(is_holder=True)))),
    ("`kvm2` has no hook and does not reply", Situation(OFF, (HERE, SILENT))),
    ("`kvm2` has no hook, and was fenced more than `confirmation_seconds` ago", Situation(
        OFF, (HERE, LOST))),
    ("this partition has no quorum", Situation(OFF, (HERE, RUNNING), is_quorate=False)),
    ("no host has ever reported the VM", Situation(OFF, (HERE, IDLE), is_known=False)),
    ('no host has ever reported the VM, and `unknown = "off"` is set', Situation(
        OFF, (HERE, IDLE), is_known=False, unknown_is_off=True)),
    ("the target matches two VMs, or is only a former name", Situation(
        OFF, (HERE, RUNNING), target_error="ambiguous")),
)  # fmt: skip
WORDS: Final = {STATUS: "status", OFF: "off", REBOOT: "reboot", ON: "on"}
COMMANDS: Final = {OFF: "power off", REBOOT: "restart", ON: "start"}
OUTCOMES: Final = {Outcome.DONE: "done", Outcome.IS_OFF: "off", Outcome.FAILED: "failed"}


def describe(situation: Situation, found: Decision) -> str:
    """Describe a decision for the table's last column."""
    match found.step:
        case Step.EXECUTE:
            names = " and ".join(f"`{h.name}`" for h in situation.hosts if h.node in found.hosts)
            return f"{COMMANDS[found.action]} on {names}, then query all hosts again"
        case Step.QUERY:
            return "query all hosts again"
        case Step.WAIT:
            return "no response"
    return f"respond: {OUTCOMES[found.outcome]}"


def table() -> str:
    """Render the table as Markdown."""
    lines = ["| Situation | Request | Decision |", "|---|---|---|"]
    for text, situation in SITUATIONS:
        what = describe(situation, decide(situation))
        lines.append(f"| {text} | {WORDS[situation.action]} | {what} |")
    return "\n".join(lines) + "\n"


if __name__ == "__main__":
    sys.exit(finish({TARGET: fill_parts(TARGET, "decisions", lambda _: table())}))
