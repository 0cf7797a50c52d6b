"""Conversion of blackbox records to human-readable entries.

Events use the same text as in the log, or show their raw fields if they have no log message. A
crash dump ends with the fault report, or with a note that there was none.
"""

from typing import Final

from unisono._base.log_events import LOG_MESSAGES, Level, LogEvent
from unisono.blackbox.dump import DIED, EVENT_PRIORITY, PRIORITIES, BlackboxRecord, Dump, Entry

TRACE: Final = 8
CRIT: Final = 2
FATAL_SIGNAL: Final = "fatal_signal"
ENDED: Final = "ended"
NO_SIGNAL_MESSAGE: Final = (
    "Process died without a recorded signal (probably SIGKILL or out of memory)"
)
_EVENTS_PER_TAG: Final = 100
_PRIORITY_OF_LEVEL: Final = {
    Level.CRIT: 2,
    Level.ERROR: 3,
    Level.WARNING: 4,
    Level.NOTICE: 5,
    Level.INFO: 6,
    Level.DEBUG: 7,
}
_EVENTS: Final = {int(event): event for event in LogEvent}


def format_records(dump: Dump) -> list[Entry]:
    """Return an entry for each record, oldest first, followed by the cause of any crash."""
    entries = [format_record(record, dump.when_ns(record)) for record in dump.records]
    if dump.reason == DIED:
        entries += format_crash(dump.fault_report, dump.realtime_ns)
    return entries


def format_crash(fault_report: list[str], when_ns: int) -> list[Entry]:
    """Return entries describing the crash, timestamped when the dumper detected it."""
    if not fault_report:
        return [Entry(when_ns, CRIT, ENDED, 0, 0, NO_SIGNAL_MESSAGE)]
    return [Entry(when_ns, CRIT, FATAL_SIGNAL, 0, 0, items) for items in fault_report]


def format_record(record: BlackboxRecord, when_ns: int) -> Entry:
    """Return the entry for a record that was made at the Unix time `when_ns`."""
    if record.priority != EVENT_PRIORITY:
        priority = min(record.priority, len(PRIORITIES) - 1)
        return Entry(when_ns, priority, record.function, record.line, record.tag, record.text)
    number = record.event
    event = _EVENTS.get(number)
    name = f"mark_{number}" if event is None else event.name.lower()
    line = None if event is None else LOG_MESSAGES.get(event)
    if line is None:
        text = f"a={record.a} b={record.b}{' ' if record.text else ''}{record.text}"
        return Entry(when_ns, TRACE, name, number, number // _EVENTS_PER_TAG, text)
    text = line.text.format(a=record.a, b=record.b, text=record.text) + _omitted_fields(
        record, line.text
    )
    priority = _PRIORITY_OF_LEVEL.get(line.level, TRACE)
    return Entry(when_ns, priority, name, number, number // _EVENTS_PER_TAG, text)


def _omitted_fields(record: BlackboxRecord, template: str) -> str:
    """Format the non-empty fields that `template` omits, since they may help with debugging."""
    parts = (("a", record.a), ("b", record.b), ("text", record.text))
    items = [f"{name}={value}" for name, value in parts if value and f"{{{name}" not in template]
    return f" ({' '.join(items)})" if items else ""
