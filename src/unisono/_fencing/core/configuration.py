"""fence_virt.conf: text in, `FencingSettings` and warnings out.

Interface:   `load`; raises ConfigErrors with one line for each fault.
Corosync:    fence_virt.conf(5); fence-agents agents/virt.
Invariants:  a file that fence_virtd takes is taken, unless it does without keys: that needs a word.
"""

import ipaddress
import shlex
from collections.abc import Callable, Iterator, Sequence
from dataclasses import replace
from typing import Final, NamedTuple, TypeVar

from unisono._base.config.diagnostics import Diagnostics
from unisono._base.config.directive import Directive, Status
from unisono._base.config.grammar import Entry, Parsed, Place, Section, shown
from unisono._base.config.key_map import nearest, read_key_map
from unisono._base.config.logs import logging_settings
from unisono._base.config.settings import LoggingSettings
from unisono._fencing.core.grammar import Node, Value, parse
from unisono._fencing.core.schema import (
    BACKENDS,
    DEFAULT_KEY_FILE,
    GROUP_IPV4,
    GROUP_IPV6,
    LISTENERS,
    SECTIONS,
    find_row,
)
from unisono._fencing.core.settings import (
    BackendSettings,
    ClusterSettings,
    FencingSettings,
    GroupSettings,
    KeySettings,
    ListenerSettings,
    MulticastSettings,
    Network,
    SerialSettings,
    TcpSettings,
    VsockSettings,
)
from unisono._fencing.limits import FENCING_KEYS_MAX
from unisono._fencing.wire.protocol import HASH_NAMES

_PORTS: Final = range(1, 65_536)
_UUID_CHARACTERS: Final = 36
_Made = TypeVar("_Made")


class Loaded(NamedTuple):
    """What came of a file; warnings are one line each."""

    settings: FencingSettings
    warnings: list[str]


def load(text: str, file: str) -> Loaded:
    """Read a whole configuration. ConfigErrors."""
    root = parse(text, file)
    report = Diagnostics(file)
    settings = _Reader(root, report).read()
    if report.errors:
        report.refuse()
    return Loaded(settings, report.warnings)


class _Block:
    """One section with its values checked; the last of equal keys counts."""

    def __init__(self, path: str, node: Node | None, report: Diagnostics) -> None:
        self.path = path
        self.place = node.place if node else None
        self.label = node.label if node else ""
        self.report = report
        self.given: dict[str, int | str] = {}
        self.all: list[tuple[str, str, Place]] = []
        """Every value as text, where a key may be repeated."""
        self._places: dict[str, Place] = {}
        for value in node.values if node else ():
            self._add(value)

    def _add(self, value: Value) -> None:
        what = f"{self.path}.{value.name}"
        row = find_row(self.path, value.name)
        if row is None:
            hint = nearest(value.name, SECTIONS[self.path].keys)
            self.report.warning(value.place, what, f"unknown key is ignored{hint}")
            return
        found = row.read(value.text)
        if found is None:
            reason = f"found {shown(value.text)}; allowed: {row.allowed}"
            self.report.error(value.place, what, reason)
            return
        if row.status is Status.OBSOLETE:
            self.report.warning(value.place, what, f"has no effect: {row.meaning}")
        self.given[value.name] = found
        self.all.append((value.name, value.text, value.place))
        self._places[value.name] = value.place

    def _row(self, name: str) -> Directive:
        return SECTIONS[self.path].keys[name]

    def text(self, name: str) -> str:
        """The value in force, empty without one."""
        value = self.given.get(name, self._row(name).default)
        return "" if value is None else str(value)

    def number(self, name: str) -> int:
        """The value in force of a number."""
        return int(self.given.get(name, self._row(name).default or 0))

    def words(self, name: str) -> list[str]:
        """A text with commas, in its parts."""
        return [word.strip() for word in self.text(name).split(",") if word.strip()]

    def numbered(self, name: str) -> tuple[str, ...]:
        """The values of `name`, `name1`, `name2` ... in this order."""
        found = [key for key in self.given if key.startswith(name)]
        found.sort(key=lambda key: int(key.removeprefix(name) or -1))
        return tuple(str(self.given[key]) for key in found)

    def error(self, name: str, reason: str) -> None:
        """Refuse the configuration for this key, or for the section."""
        place = self._places.get(name, self.place)
        self.report.error(place, f"{self.path}.{name}" if name else self.path, reason)

    def warning(self, name: str, reason: str) -> None:
        """Say what somebody should know."""
        place = self._places.get(name, self.place)
        self.report.warning(place, f"{self.path}.{name}" if name else self.path, reason)


class _Reader:
    """Reads the tree of one file."""

    def __init__(self, root: Node, report: Diagnostics) -> None:
        self._root = root
        self._report = report
        self._daemon = self._block("fence_virtd", root.last("fence_virtd"))
        self._is_insecure = self._daemon.text("insecure") == "yes"
        self._has_cpg = False
        self._warn_of_hidden(root, "")

    def read(self) -> FencingSettings:
        """All settings; meaningless once the report has errors."""
        daemon = self._daemon
        keys = self._keys()
        self._has_keys = bool(keys)
        known_keys = {key.name for key in keys}
        listeners = tuple(self._chosen("listener", "listeners", LISTENERS, self._listener))
        self._refuse_twins(listeners)
        return FencingSettings(
            listeners=listeners,
            backends=tuple(self._chosen("backend", "backends", BACKENDS, self._backend)),
            keys=keys,
            groups=self._groups(known_keys),
            cluster=self._cluster(),
            unknown=daemon.text("unknown"),
            start_on_reboot=daemon.text("start_on_reboot") == "yes",
            state_dir=daemon.text("state_dir"),
            requests_max=daemon.number("requests_max"),
            source_requests_max=daemon.number("source_requests_max"),
            source_rate=daemon.number("source_rate"),
            foreground=bool(daemon.number("foreground")),
            logging=self._logging(),
        )

    def _block(self, path: str, node: Node | None) -> _Block:
        return _Block(path, node, self._report)

    def _warn_of_hidden(self, node: Node, path: str) -> None:
        """Unknown sections, and sections of which nothing counts because another one follows."""
        if path in {"logging", "groups", "keys"}:
            return
        last = {(each.name, each.label): each for each in node.nodes}
        for each in node.nodes:
            inner = f"{path}.{each.name}" if path else each.name
            if inner not in SECTIONS and inner != "logging":
                names = [name.rpartition(".")[2] for name in SECTIONS]
                self._report.warning(
                    each.place,
                    shown(inner),
                    f"unknown section is ignored{nearest(each.name, names)}",
                )
                continue
            if (by := last[each.name, each.label]) is not each:
                reason = f"is ignored as a whole: another one follows in line {by.place.line}"
                self._report.warning(each.place, inner, reason)
            self._warn_of_hidden(each, inner)
        if not path:
            for value in node.values:
                self._report.warning(value.place, shown(value.name), "unknown key is ignored")

    # -- listeners and backends --------------------------------------------------------------------

    def _chosen(
        self,
        key: str,
        place: str,
        kinds: tuple[str, ...],
        make: Callable[[str, str, _Block], _Made | None],
    ) -> Iterator[_Made]:
        """What `make` makes of each section that fence_virtd.listener or .backend names."""
        names = self._daemon.words(key)
        if not names and key not in self._daemon.given:
            self._daemon.error(
                key, f"not set; allowed: {', '.join(kinds)}, or the label of a section"
            )
        around = self._root.last(place)
        nodes = around.nodes if around else []
        for name in dict.fromkeys(names):
            labelled = [node for node in nodes if node.label == name and node.name in kinds]
            named = [node for node in nodes if node.name == name.lower()]
            node = next(reversed(labelled or named), None)
            kind = node.name if node else name.lower()
            if kind not in kinds:
                reason = (
                    f"found {shown(name)}; allowed: {', '.join(kinds)}, or the label of a section"
                )
                self._daemon.error(key, reason)
                continue
            made = make(name, kind, self._block(f"{place}.{kind}", node))
            if made is not None:
                yield made

    def _refuse_twins(self, listeners: Sequence[ListenerSettings]) -> None:
        """Of two listeners at one place, only one would hear anything."""
        places: dict[tuple[object, ...], str] = {}
        for each in listeners:
            other = places.setdefault(each.place, each.name)
            if other != each.name:
                reason = (
                    f"{shown(each.name)} listens at the same place as {shown(other)}; allowed: "
                )
                self._daemon.error("listener", f"{reason}one, with second_key_file for another key")

    def _backend(self, name: str, kind: str, block: _Block) -> BackendSettings | None:
        key = {"libvirt": "uri", "cpg": "uri", "qmp": "path"}.get(kind)
        if key is None:
            return BackendSettings(name, kind, (block.text("machines"),))
        places = block.numbered(key)
        if not places:
            block.error(
                key, f"not set; allowed: {block._row(key).meaning.removesuffix('; required.')}"
            )
            return None
        if kind == "cpg":
            self._has_cpg, kind = True, "libvirt"
        return BackendSettings(name, kind, places)

    def _cluster(self) -> ClusterSettings | None:
        """None without the section, unless a backend asks for it."""
        node = self._root.last("cluster")
        if node is None and not self._has_cpg:
            return None
        block = self._block("cluster", node)
        command = block.text("confirm_command")
        try:
            is_command = not command or bool(shlex.split(command))
        except ValueError:
            is_command = False
        if not is_command:
            block.error("confirm_command", f"found {shown(command)}; allowed: a command line")
        return ClusterSettings(
            host_name=block.text("host_name"),
            hosts=block.number("hosts"),
            group=block.text("group"),
            instance=block.text("instance"),
            uses_pacemaker=block.text("pacemaker") == "yes",
            confirm_command=command,
            fence_virtd_group=block.text("fence_virtd_group"),
        )

    def _listener(self, name: str, kind: str, block: _Block) -> ListenerSettings | None:
        if kind == "serial":
            if self._root.last("groups") is None:
                text = "without groups every machine with such a device can switch all others"
                block.warning("", text)
            return SerialSettings(
                name=name, uri=block.text("uri"), directory=block.text("path"),
                mode=block.text("mode"),
            )  # fmt: skip
        hash_type, auth_type = (
            HASH_NAMES.index(self._checked_hash(block, key)) for key in ("hash", "auth")
        )
        signed = {
            "name": name, "key": self._common_key(block), "hash_type_min": hash_type,
            "auth_type": auth_type, "port": block.number("port"),
        }  # fmt: skip
        if kind == "vsock":
            return VsockSettings(**signed)  # type: ignore[arg-type]  # each is of its field's type
        is_ipv6 = block.text("family") == "ipv6"
        if kind == "tcp":
            address = _address(block, "::1" if is_ipv6 else "127.0.0.1", is_multicast=False)
            return TcpSettings(address=address, **signed)  # type: ignore[arg-type]  # as above
        return MulticastSettings(
            address=_address(block, GROUP_IPV6 if is_ipv6 else GROUP_IPV4, is_multicast=True),
            interface=block.text("interface"),
            callback_networks=tuple(_networks(block)),
            callback_ports=tuple(_ports(block)),
            **signed,  # type: ignore[arg-type]  # as above
        )

    def _checked_hash(self, block: _Block, key: str) -> str:
        """`none` would let everybody in who can reach the port."""
        found = block.text(key)
        if found == "none":
            what = (
                "requests need no signature" if key == "hash" else "nobody proves to have the key"
            )
            if self._is_insecure:
                block.warning(key, f"{what}: whoever reaches this host can switch machines")
            else:
                block.error(
                    key, f"found none, with which {what}; allowed: sha1, sha256, sha512, or none "
                    'together with insecure = "yes" in section fence_virtd',
                )  # fmt: skip
        return found

    # -- keys and groups ---------------------------------------------------------------------------

    def _common_key(self, block: _Block) -> KeySettings | None:
        if block.text("hash") == block.text("auth") == "none":
            return None
        files = _key_files(block)
        if "key_file" not in block.given and not self._has_keys:
            files = (DEFAULT_KEY_FILE, *files)
        return KeySettings("", files) if files else None

    def _keys(self) -> tuple[KeySettings, ...]:
        found = {}
        around = self._root.last("keys")
        for node in around.nodes if around else ():
            if node.name != "key":
                self._report.warning(
                    node.place, f"keys.{shown(node.name)}", "unknown section is ignored"
                )
                continue
            block = self._block("keys.key", node)
            if not node.label or node.label in found:
                what = "no label" if not node.label else f"the label {shown(node.label)} twice"
                block.error("", f'found {what}; allowed: key = "name of the machine" {{ ... }}')
            elif not block.text("key_file"):
                block.error("key_file", "not set; allowed: the path of a file")
            else:
                found[node.label] = KeySettings(node.label, _key_files(block))
        if len(found) > FENCING_KEYS_MAX:
            reason = f"found {len(found)} keys; allowed: {FENCING_KEYS_MAX}"
            self._report.error(around.place if around else None, "keys", reason)
        return tuple(found.values())

    def _groups(self, known_keys: set[str]) -> tuple[GroupSettings, ...] | None:
        around = self._root.last("groups")
        if around is None or not around.nodes:
            return None
        found = []
        for node in around.nodes:
            if node.name != "group":
                what = f"groups.{shown(node.name)}"
                self._report.warning(node.place, what, "unknown section is ignored")
                continue
            found.append(self._group(self._block("groups.group", node), known_keys))
        return tuple(found)

    def _group(self, block: _Block, known_keys: set[str]) -> GroupSettings:
        given: dict[str, list[str]] = {"ip": [], "key": [], "uuid": [], "name": []}
        for name, text, place in block.all:
            given[name].append(text)
            if name == "key" and text not in known_keys:
                reason = f"found {shown(text)}; allowed: the label of a section keys.key"
                self._report.error(place, "groups.group.key", reason)
            if name == "ip" and not (text.isdecimal() or _network(text)):
                reason = f"{shown(text)} is no address or context id: nobody has it"
                self._report.warning(place, "groups.group.ip", reason)
        networks = []
        for text in given["ip"]:
            if "/" in text and (network := _network(text)) is not None:
                networks.append(network)
            elif "/" in text:
                block.error("ip", f"found {shown(text)}; allowed: a network such as 192.0.2.0/24")
        return GroupSettings(
            name=block.text("name") or block.label,
            sources=frozenset(plain_address(text) for text in given["ip"] if "/" not in text),
            networks=tuple(networks),
            keys=frozenset(given["key"]),
            machines=frozenset(machine_id(text) for text in given["uuid"]),
        )

    # -- logging -----------------------------------------------------------------------------------

    def _logging(self) -> LoggingSettings:
        """The section `logging` has the keys of unisonod's."""
        place = Place(self._report.file, 1)
        parsed = Parsed(Section("", place, []))
        node = self._root.last("logging")
        if node is not None:
            parsed.sections += _sections(node, "logging")
        settings = logging_settings(read_key_map(parsed, self._report))
        if self._daemon.number("debug") and settings.debug == "off":
            return replace(settings, debug="on")
        return settings


def machine_id(text: str) -> str:
    """A machine's name as it is; a UUID in lower case."""
    return text.lower() if len(text) == _UUID_CHARACTERS and text.count("-") == 4 else text


def plain_address(text: str) -> str:
    """An address in its usual form; other text as it is."""
    try:
        return str(ipaddress.ip_address(text))
    except ValueError:
        return text


def _key_files(block: _Block) -> tuple[str, ...]:
    files = (block.text("key_file"), block.text("second_key_file"))
    return tuple(file for file in files if file)


def _sections(node: Node, path: str) -> Iterator[Section]:
    entries = [Entry(path, value.name, value.text, value.place) for value in node.values]
    yield Section(path, node.place, entries)
    for inner in node.nodes:
        yield from _sections(inner, f"{path}.{inner.name}")


def _address(block: _Block, default: str, *, is_multicast: bool) -> str:
    text = block.text("address") or default
    wanted = ipaddress.ip_address(default)
    try:
        found = ipaddress.ip_address(text)
    except ValueError:
        found = None
    if found is None or found.version != wanted.version or found.is_multicast != is_multicast:
        kind = "a multicast address" if is_multicast else "an address of this host"
        block.error("address", f"found {shown(text)}; allowed: {kind} of IPv{wanted.version}")
        return default
    return str(found)


def _network(text: str) -> Network | None:
    try:
        return ipaddress.ip_network(text, strict=False)
    except ValueError:
        return None


def _networks(block: _Block) -> Iterator[Network]:
    for word in block.words("callback_networks"):
        network = _network(word)
        if network is None:
            reason = f"found {shown(word)}; allowed: networks such as 192.0.2.0/24, with commas"
            block.error("callback_networks", reason)
        else:
            yield network


def _ports(block: _Block) -> Iterator[range]:
    for word in block.words("callback_ports"):
        low, dash, high = word.partition("-")
        numbers = [int(end) for end in (low, high if dash else low) if end.isdecimal()]
        if len(numbers) != 2 or not _PORTS[0] <= numbers[0] <= numbers[1] <= _PORTS[-1]:
            reason = f"found {shown(word)}; allowed: ports and ranges such as 1229,32768-60999"
            block.error("callback_ports", reason)
        else:
            yield range(numbers[0], numbers[1] + 1)
