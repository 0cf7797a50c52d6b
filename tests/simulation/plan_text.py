"""A lossless text format for plans, used to turn a failing run into a scenario file.

`read_plan(write_plan(plan))` produces exactly the same trace as `plan`.
"""

from ast import literal_eval
from collections.abc import Callable, Iterable, Sequence
from dataclasses import fields
from textwrap import wrap
from typing import Any, Final

from tests.simulation.fault import Fault
from tests.simulation.gray.deployment import Deployment
from tests.simulation.knet_node import KnetOptions
from tests.simulation.plan import RING, Plan
from tests.simulation.run import Outcome, run_plan
from tests.simulation.trace_text import TraceText
from tests.simulation.workload import ClientAction, Message
from unisono._base.ids import MS, NodeId
from unisono.engine.config.settings import QuorumSettings, RingSettings
from unisono.testing.simulator import trace
from unisono.testing.simulator.messages import size_of
from unisono.testing.simulator.network import NetworkOptions
from unisono.testing.simulator.secure_cluster import SecureOptions

PLAN: Final = "plan"
"""The keyword that marks a scenario block as a plan; see `script`."""
_LISTS: Final = ("starts", "faults", "messages", "actions")
_TABLES: Final = {
    "settings": RingSettings,
    "quiet": NetworkOptions,
    "secure_options": SecureOptions,
    "knet_options": KnetOptions,
    "quorum": QuorumSettings,
    "deployment": Deployment,
}
_OPTIONAL: Final = frozenset({"secure_options", "knet_options", "quorum", "deployment"})
"""The tables that are omitted if all of their values are defaults."""


class PlanError(ValueError):
    """Raised when a plan cannot be converted to or from text."""


# -- writing --------------------------------------------------------------------------------------


def write_plan(plan: Plan) -> list[str]:
    """Format a plan as a header line, one line per settings table and one line per event."""
    single = [item.name for item in fields(Plan) if item.name not in (*_LISTS, *_TABLES)]
    lines = [_line(PLAN, {name: getattr(plan, name) for name in single})]
    for name, kind in _TABLES.items():
        table = getattr(plan, name)
        default = kind()
        changed = {
            item.name: getattr(table, item.name)
            for item in fields(kind)
            if getattr(table, item.name) != getattr(default, item.name)
        }
        if name in _OPTIONAL and not changed:
            continue
        lines.append(_line(f"{PLAN} {name}", changed))
    boots = [(time, f"boot {node}") for time, node in plan.starts]
    # The sort is stable, so simultaneous events stay in the order in which a run schedules them.
    events = [(fault.time, _write_fault(fault)) for fault in plan.faults]
    events += [(action.time, _write_action(action)) for action in plan.actions]
    events += [(message.time, _write_message(message)) for message in plan.messages]
    events.sort(key=lambda event: event[0])
    return lines + [f"at {_write_time(time)} {words}" for time, words in boots + events]


def _line(head: str, values: dict[str, Any]) -> str:
    return " ".join([head, *(f"{name}={_word(value)}" for name, value in values.items())])


def _word(value: Any) -> str:
    """Format a value as a single word. Raises PlanError if it contains whitespace."""
    word = repr(value).replace(", ", ",")
    if any(letter.isspace() for letter in word):
        raise PlanError(f"cannot write {word} to a plan: values must not contain whitespace")
    return word


def _write_time(time: int) -> str:
    return f"{time // MS}.{time % MS:06}"


def _write_fault(fault: Fault) -> str:
    words = [fault.verb, *map(_word, fault.arguments)]
    return " ".join(words + ([f"pair={fault.pair}"] if fault.pair else []))


def _write_action(action: ClientAction) -> str:
    rest = {item.name: getattr(action, item.name) for item in fields(ClientAction)[3:]}
    return f"client {action.node} {_line(action.verb, rest)}"


def _write_message(message: Message) -> str:
    return f"send {message.node} {message.size} {'safe' if message.safe else 'agreed'}"


# -- reading --------------------------------------------------------------------------------------


def read_plan(lines: Iterable[str]) -> Plan:
    """Parse the output of `write_plan`. Raises PlanError if it is invalid."""
    values: dict[str, Any] = {name: [] for name in _LISTS}
    for line in lines:
        words = line.split()
        try:
            if words[0] == "at":
                _read_event(_read_time(words[1]), words[2], words[3:], values)
            elif words[0] != PLAN:
                raise PlanError(f"expected a line starting with 'plan' or 'at', got {line!r}")
            elif len(words) > 1 and words[1] in _TABLES:
                values[words[1]] = _TABLES[words[1]](**_parse_options(words[2:]))
            else:
                values |= _parse_options(words[1:])
        except (IndexError, KeyError, SyntaxError, TypeError, ValueError) as error:
            raise PlanError(f"{line}: {error!r}") from error
    for name in _LISTS:
        values[name] = tuple(values[name])
    constructor: Callable[..., Plan] = Plan
    try:
        return constructor(**values)
    except TypeError as error:
        raise PlanError(str(error)) from error


def _read_event(time: int, verb: str, words: list[str], values: dict[str, Any]) -> None:
    if verb == "boot":
        values["starts"].append((time, NodeId(int(words[0]))))
    elif verb == "send":
        node, size, guarantee = words
        values["messages"].append(Message(time, NodeId(int(node)), int(size), guarantee == "safe"))
    elif verb == "client":
        action = ClientAction(time, NodeId(int(words[0])), words[1], **_parse_options(words[2:]))
        values["actions"].append(action)
    else:
        pair = _parse_options(word for word in words if word.startswith("pair="))
        arguments = tuple(literal_eval(word) for word in words if not word.startswith("pair="))
        values["faults"].append(Fault(time, verb, arguments, **pair))


def _read_time(word: str) -> int:
    whole, _, rest = word.partition(".")
    return int(whole) * MS + int(rest.ljust(6, "0")[:6])


def _parse_options(words: Iterable[str]) -> dict[str, Any]:
    pairs = (word.partition("=") for word in words)
    return {name: literal_eval(value) for name, _, value in pairs}


# -- running --------------------------------------------------------------------------------------


class _OutputWatcher:
    """A watcher that formats a run as scenario output, with generated names."""

    def __init__(self, stack: str) -> None:
        self.lines = TraceText()
        self._is_ring = stack == RING
        self._messages = 0

    def __call__(self, record: trace.Record) -> None:
        match record:
            case trace.Sent(during_sync=False) if self._is_ring:
                self._name(record.key)
            case trace.GroupSent():
                self._name(record.key)
            case trace.ClientStarted():
                self.lines.next_name = f"c{record.member.node}.{record.member.pid}"
            case _:
                pass
        self.lines.add_record(record)

    def _name(self, key: int) -> None:
        self._messages += 1
        self.lines.texts[key] = f"m{self._messages}[{size_of(key)}]"


def run_plan_text(lines: Sequence[str]) -> str:
    """Run the plan in `lines` and return its output and verdict, without a trailing newline."""
    plan = read_plan(lines)
    watcher = _OutputWatcher(plan.stack)
    outcome = run_plan(plan, watcher)
    return "\n".join([*watcher.lines.flush(), f"verdict: {_verdict(outcome)}"])


def _verdict(outcome: Outcome) -> str:
    """Summarise the outcome in one line. A traceback is reduced to its exception."""
    if outcome.ok:
        return "ok"
    lines = outcome.text.splitlines()
    return lines[0] if len(lines) == 1 else f"{lines[0]} {lines[-1]}"


def write_scenario(plan: Plan, outcome: Outcome, *, origin: str = "") -> str:
    """Return a scenario file that runs `plan`, with its `outcome` in the header comment.

    `origin` identifies the run from which the plan was shrunk, such as its seed.
    """
    prefix = f"Shrunk from {origin}. " if origin else ""
    lines = write_plan(plan)
    head = [f"# {line}" for line in wrap(f"{prefix}Result: {_verdict(outcome)}", 98)]
    return "\n".join([*head, *lines, "----", run_plan_text(lines)]) + "\n"
