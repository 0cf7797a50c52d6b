"""docs/explanation/certainly-off.inc: what the hosts decide in some situations, as the code does.

Usage: python -m tools.generate_fencing [--check]
"""

import sys
from typing import Final

from tools.pages import ROOT, finish
from unisono._fencing.core.backend import Outcome
from unisono._fencing.core.decision import Decision, Host, Situation, Step, Word, decide
from unisono._fencing.wire.protocol import OFF, REBOOT, STATUS

TARGET = ROOT / "docs" / "explanation" / "certainly-off.inc"
HEAD = "<!-- Written by tools/generate_fencing.py from unisono._fencing.core.decision; do not edit. -->\n"

HERE: Final = Host(1, "kvm1", Word.ABSENT)
THERE: Final = Host(2, "kvm2", Word.ON, had_it=True)
LOST: Final = THERE._replace(word=Word.NONE, gone=10)
SITUATIONS: Final = (
    ("it runs on `kvm2`", Situation(OFF, (HERE, THERE))),
    ("it moves from `kvm2` to `kvm1`, or both claim it", Situation(
        OFF, (HERE._replace(word=Word.ON), THERE))),
    ("no host has it running; one question", Situation(
        OFF, (HERE, THERE._replace(word=Word.OFF)))),
    ("the same after a second question", Situation(
        OFF, (HERE, THERE._replace(word=Word.OFF)), was_nowhere=True)),
    ("`kvm2` was lost, and its fencing is not confirmed", Situation(
        OFF, (HERE, LOST), was_nowhere=True)),
    ("`kvm2` was fenced, came back, and was lost again", Situation(
        OFF, (HERE, LOST._replace(fenced=5)), was_nowhere=True)),
    ("`kvm2` was lost, and fenced after that", Situation(
        OFF, (HERE, LOST._replace(fenced=15)), was_nowhere=True)),
    ("the same, its status", Situation(
        STATUS, (HERE, LOST._replace(fenced=15)), was_nowhere=True)),
    ("`kvm2` was fenced, and is back", Situation(
        REBOOT, (HERE, THERE._replace(word=Word.ABSENT, had_it=False, fenced=15)),
        was_nowhere=True)),
    ("`unisono-fenced` on `kvm2` was stopped while nothing ran there", Situation(
        OFF, (HERE, LOST._replace(left_empty=True)), was_nowhere=True)),
    ("`unisono-fenced` on `kvm2` has died, and the host lives", Situation(
        OFF, (HERE, LOST), was_nowhere=True)),
    ("the hypervisor of `kvm2` does not answer", Situation(
        OFF, (HERE, THERE._replace(word=Word.NONE)), was_nowhere=True)),
    ("it runs on `kvm1`, while another host is lost", Situation(
        OFF, (HERE._replace(word=Word.ON), LOST._replace(had_it=False)))),
    ("`kvm1` has switched it off for this request, while another host is lost", Situation(
        OFF, (HERE, LOST._replace(had_it=False)), ended=True)),
    ("this part of the cluster has no quorum", Situation(OFF, (HERE, THERE), is_quorate=False)),
    ("no host has ever had it", Situation(OFF, (HERE, HERE), is_known=False)),
    ('the same with `unknown = "off"`', Situation(
        OFF, (HERE, HERE), is_known=False, unknown_is_off=True, was_nowhere=True)),
    ("two machines have this name", Situation(OFF, (HERE, THERE), is_ambiguous=True)),
)  # fmt: skip
WORDS: Final = {STATUS: "status", OFF: "off", REBOOT: "reboot"}
OUTCOMES: Final = {Outcome.DONE: "done", Outcome.IS_OFF: "it is off", Outcome.FAILED: "failed"}


def describe(situation: Situation, found: Decision) -> str:
    """The decision in words."""
    match found.step:
        case Step.ACT:
            names = " and ".join(f"`{h.name}`" for h in situation.hosts if h.node in found.hosts)
            return f"switched off on {names}; then all are asked again"
        case Step.ASK:
            return "all are asked again"
        case Step.WAIT:
            return "nobody answers"
    return f"answer: {OUTCOMES[found.outcome]}"


def page() -> str:
    """The table."""
    lines = ["| situation of the machine | request | what happens |", "|---|---|---|"]
    for text, situation in SITUATIONS:
        what = describe(situation, decide(situation))
        lines.append(f"| {text} | {WORDS[situation.action]} | {what} |")
    return HEAD + "\n".join(lines) + "\n"


if __name__ == "__main__":
    sys.exit(finish({TARGET: page()}))
