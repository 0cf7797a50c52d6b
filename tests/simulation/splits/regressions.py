"""The plans in regressions.toml."""

import tomllib
from pathlib import Path
from typing import Any, Final

from tests.simulation.gray.deployment import Deployment
from tests.simulation.gray.fault import GrayFault, parse_fault
from tests.simulation.splits.plan import File, Plan, Step


def _file(size: int, quorum: tuple[str, ...] = (), **choices: Any) -> File:
    return File(size, Deployment(quorum=tuple(quorum), **choices))


def _fault(text: str | None) -> GrayFault | None:
    return parse_fault(text) if text else None


def _step(table: dict[str, Any]) -> Step:
    begin, end = _fault(table.get("begin")), _fault(table.get("end"))
    reload = _file(**table["reload"]) if "reload" in table else None
    return Step(table.get("event", ""), table["delay_ms"], begin, end, reload)


def _plan(table: dict[str, Any]) -> Plan:
    return Plan(
        seed=table["seed"],
        theme=table["theme"],
        files=tuple(_file(**each) for each in table["files"]),
        steps=tuple(map(_step, table["steps"])),
        writers=tuple(table.get("writers", ())),
        line=_fault(table.get("line")),
        without_arbiter=tuple(table.get("without_arbiter", ())),
    )


_TEXT: Final = Path(__file__).with_suffix(".toml").read_text()
REGRESSIONS: Final = {name: _plan(table) for name, table in tomllib.loads(_TEXT).items()}
