"""Formatting of trace records as scenario output.

Identical lines from several nodes or clients are merged into one, without reordering the lines of
any single node or client.
"""

from unisono._base.ids import NodeId
from unisono.testing.simulator import trace


class TraceText:
    """A buffer of scenario output. `texts` and `names` hold the names of messages and clients."""

    def __init__(self) -> None:
        self.texts: dict[int, str] = {}
        self.names: dict[trace.Member, str] = {}
        self.commits: set[int] = set()
        """The keys of the messages whose commit outcome is printed."""
        self.next_name = ""
        """The name to assign to the next client that starts."""
        self.hidden: set[str] = set()
        """The first words of the lines to suppress."""
        self.count = 0
        """The number of lines so far, including suppressed ones."""
        self.last = 0
        """The virtual time of the most recent line, in nanoseconds."""
        self._now = 0
        self._lines: dict[str, list[tuple[int, str]]] = {}

    def add_record(self, record: trace.Record) -> None:
        """Add the output line for `record`, if it has one."""
        if getattr(record, "group", b"") in (trace.PROBE_GROUP, trace.BULK_GROUP):
            return
        self._now = record.time
        match record:
            case trace.Delivered():
                text = self.texts.get(record.key)
                if text is not None:
                    self._add(record.process, f"deliver from={record.origin} {text}")
            case trace.Installed():
                self._add(record.process, _view(record))
            case trace.Crashed():
                self._add(record.process, "left" if record.clean else "killed")
            case trace.ClientStarted():
                self.names[record.member] = self.next_name
            case trace.GroupDelivered():
                text = self.texts.get(record.key)
                if text is not None:
                    self._add(record.member, f"gets {text} from {self.name(record.sender)}")
            case trace.GroupCommitted():
                if record.key in self.commits:
                    done = f"unknown, {record.doubt}" if record.doubt else "done"
                    self._add(record.member, f"commit of {self.texts[record.key]}: {done}")
            case trace.GroupViewed():
                self._add(record.member, self._group_view(record))
            case _:
                pass

    def _group_view(self, record: trace.GroupViewed) -> str:
        members = ",".join(map(self.name, record.members)) or "-"
        joined = "".join(f" +{self.name(item)}({reason})" for item, reason in record.joined)
        left = "".join(f" -{self.name(item)}({reason})" for item, reason in record.left)
        return f"group={members}{joined}{left}"

    def name(self, member: trace.Member) -> str:
        """Return the scenario's name for a client."""
        return self.names.get(member, str(member))

    def _add(self, subject: trace.Process | trace.Member, line: str) -> None:
        is_client = isinstance(subject, trace.Member)
        name = self.name(subject) if isinstance(subject, trace.Member) else str(subject.node)
        self.count += 1
        self.last = self._now
        if line.split(maxsplit=1)[0].partition("=")[0] in self.hidden:
            return
        self._lines.setdefault(name if is_client else name.rjust(10), []).append((self.count, line))

    def reset(self) -> None:
        """Discard all output and names in preparation for a new cluster."""
        self.flush()
        self.texts.clear()
        self.commits.clear()
        self.names.clear()
        self.count = self.last = 0

    def flush(self) -> list[str]:
        """Return and clear the buffered lines.

        At each step, the line shared by the most nodes or clients comes next; ties go to the
        oldest.
        """
        queues = {subject: lines[::-1] for subject, lines in sorted(self._lines.items())}
        self._lines = {}
        merged = []
        while queues:
            heads: dict[str, list[str]] = {}
            for subject, lines in queues.items():
                heads.setdefault(lines[-1][1], []).append(subject)
            first = {
                line: min(queues[subject][-1][0] for subject in subjects)
                for line, subjects in heads.items()
            }
            line = min(heads, key=lambda item: (-len(heads[item]), first[item]))
            merged.append(f"{','.join(subject.strip() for subject in heads[line])}: {line}")
            for subject in heads[line]:
                queues[subject].pop()
                if not queues[subject]:
                    del queues[subject]
        return merged


def _view(record: trace.Installed) -> str:
    members = ",".join(map(str, record.members)) or "-"
    if record.regular:
        return f"view ring={record.ring} members={members}{_named('joined', record.joined)}"
    return f"transitional members={members}{_named('left', record.left)}"


def _named(name: str, nodes: tuple[NodeId, ...]) -> str:
    return f" {name}={','.join(map(str, nodes))}" if nodes else ""
