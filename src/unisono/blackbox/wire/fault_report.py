"""Parsing of the report that faulthandler writes after the cells on a fatal signal.

The report is ASCII text padded with zeros. It contains file and function names but never values.
Corosync only logs the signal number (corosync_segv_handler in exec/main.c).
"""

from typing import Final

from unisono.blackbox.limits import FAULT_REPORT_LINES_MAX

_PREFIX: Final = "Fatal Python error: "
_SIGNALS: Final = {
    "Segmentation fault": "SIGSEGV",
    "Bus error": "SIGBUS",
    "Aborted": "SIGABRT",
    "Illegal instruction": "SIGILL",
    "Floating point exception": "SIGFPE",
    "Floating-point exception": "SIGFPE",  # the spelling in newer Pythons
}


def decode_fault_report(area: bytes) -> list[str]:
    """Return the non-blank lines of the fault report, up to a fixed maximum."""
    text = area.partition(b"\0")[0].decode("ascii", errors="replace")
    return [line for line in text.split("\n") if line.strip()][:FAULT_REPORT_LINES_MAX]


def fatal_signal(lines: list[str]) -> str:
    """Return the name of the signal in a fault report, or "" if it is not recognised."""
    first = lines[0] if lines else ""
    return _SIGNALS.get(first.removeprefix(_PREFIX), "") if first.startswith(_PREFIX) else ""
