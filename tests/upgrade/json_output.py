"""List the keys and types that each command prints with `--json`.

The commands run against real daemons on loopback. Whatever comes and goes with the state of a
cluster or the load of the host, such as the doctor's findings, is taken from its declared type.
"""

import json
import os
import re
import select
import subprocess
from collections import defaultdict
from collections.abc import Iterator, Mapping
from contextlib import ExitStack, suppress
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any, TypeAlias

from msgspec import inspect

from tests.rigs.processes.programs import SECONDS_MAX, Process, running
from tools.pages import REFERENCE
from unisono import ais, blocking
from unisono._daemon.metrics import find
from unisono.admin import StoreMember, StoreStatus
from unisono.cli.demo import local_cluster
from unisono.cli.doctor.command import LastMinute
from unisono.cli.doctor.report import Report
from unisono.fencing.commands.check import Stage
from unisono.fencing.commands.confirm import Answers
from unisono.fencing.commands.hook import HookState
from unisono.fencing.commands.machines import Machine
from unisono.fencing.commands.machines import Report as PowerReport
from unisono.store.server.admin.overview import Overview

Types: TypeAlias = Mapping[str, Any]
"""The declared type at some key paths. `Any` is the user's data, and `dict` has data as keys."""
Keys: TypeAlias = Iterator[tuple[str, str]]

DECLARED: Types = {
    "unisono admin add-member": list[StoreMember],
    "unisono admin remove-member": list[StoreMember],
    "unisono admin replace-member": list[StoreMember],
    "unisono fence check": list[Stage],
    "unisono fence confirm": Answers,
    "unisono fence retire": Answers,
    "unisono fence hook": HookState,
    "unisono fence list": list[Machine],
    "unisono fence status": Machine,
    "unisono fence off": PowerReport,
    "unisono fence on": PowerReport,
    "unisono fence reboot": PowerReport,
}
"""The commands that print nothing but a declared type, and would need further hosts to run."""
RUNS: Mapping[str, Types] = {
    "unisono data set --json d k v --ttl 600": {},
    "unisono data get --json d k": {".value": Any},
    "unisono data get --json d --prefix": {".entries[].value": Any},
    "unisono data watch --json d k --after 0 --count 1": {".value": Any},
    "unisono data export --json d --output d.jsonl": {},
    "unisono data set --json d other v": {},  # an empty object would be removed
    "unisono data delete --json d k": {},
    "unisono data import --json d.jsonl --dry-run": {".conflicts": list[str]},
    "unisono data jobs list --json running": {".value": Any, ".key": Any},
    "unisono data jobs get --json running --key k": {".value": Any, ".key": Any},
    "unisono data jobs take-back --json running --key k": {},
    "unisono data jobs cancel --json running --key k": {},
    "unisono data dead-letters list --json q": {".value": Any},
    "unisono data dead-letters retry --json q {job}": {},
    "unisono data dead-letters purge --json q": {},
    "unisono lock --json other -- true": {},
    "unisono admin locks --json": {".locks[].holders[].value": Any},
    "unisono admin locks --json held --break --force": {},
    "unisono admin ready --json": {},
    "unisono admin status --json store": {"": StoreStatus},
    "unisono admin members --json store": {"": list[StoreMember]},
    "unisono admin objects --json store": {},
    "unisono admin show --json store d": {"": Any},
    "unisono admin quota --json store": {},
    "unisono admin revoke --json store web": {},
    "unisono admin revocations --json store": {},
    "unisono admin dismiss --json store web": {},
    "unisono admin move-primary --json store local": {},
    "unisono admin raise-level --json store --yes": {},
    "unisono admin compare --json store": {},
    "unisono admin end-lock-delay --json store --yes": {},
    "unisono admin backup --json store backup": {},
    "unisono admin delete-object --json store d --yes": {},
    "unisono admin verify --json backup": {},
    "unisono admin restore --json backup restored --yes --new-key": {},
    "unisono admin force-new-cluster --json restored --yes": {},
    "unisono admin reload --json": {},
    "unisono auth credentials --json web --admin -k key -o web.pem": {},
    "unisono auth keyring install --json --generate": {},
    "unisono auth keyring use --json": {},
    "unisono auth keyring show --json": {".keys": dict, ".members[].keys": dict},
    "unisono auth keyring remove --json": {},
    "unisono auth keyring show --json --url daemon:{node}": {},
    "unisono doctor --json": {
        ".daemons": dict[str, Report],
        ".last_minutes": list[LastMinute],
        ".store": Overview,
    },
    "unisono blackbox --json --request": {},
    "unisono dev demo --json sam": {".error": str | None},
    "unisono corosync cmapctl --json -g totem.version": {"": dict},
    "unisono corosync cfgtool --json -s": {},
    "unisono corosync cfgtool --json -n": {},
    "unisono corosync cfgtool --json -a 1": {},
    "unisono corosync quorumtool --json -s": {},
    "unisono corosync cpgtool --json": {},
    "unisono ais list --json": {},
    "unisono ais may --json {uid} read c": {},
    "unisono ais audit --json {node}/aisd.log": {},
    "corosync --json -v": {},
    "corosync-blackbox --json": {},
    "corosync-keygen --json -k other.key": {},
    "corosync-vqsim --json -c {node}/corosync.conf": {},
}
"""Command lines that succeed in this order."""
KINDS = {
    "boolean": (bool, inspect.BoolType),
    "number": (int, float, inspect.IntType, inspect.FloatType),
    "string": (str, inspect.StrType, inspect.BytesType),
    "null": (inspect.NoneType,),
    "array": (list, inspect.CollectionType, inspect.TupleType),
    "object": (dict, inspect.DictType),
}
CHANGES_MAX = 30
DOCUMENTED_KINDS = {"true or false": "boolean", "text": "string", "list": "array"}


def kind_of(value: object) -> str:
    """Return the JSON type of a value or a declared type, or "" if it says nothing, like null."""
    return next((kind for kind, classes in KINDS.items() if isinstance(value, classes)), "")


def walk_type(path: str, declared: inspect.Type) -> Keys:
    match declared:
        case inspect.UnionType(types):
            for each in types:
                yield from walk_type(path, each)
        case inspect.EnumType(members):
            yield from ((path, kind_of(each.value)) for each in members)
        case inspect.LiteralType(values):
            yield from ((path, kind_of(each)) for each in values)
        case inspect.CollectionType(item):
            yield from [(path, "array"), *walk_type(f"{path}[]", item)]
        case inspect.DictType(_, item):
            yield from [(path, "object"), *walk_type(f"{path}.*", item)]
        case (
            inspect.StructType()
            | inspect.DataclassType()
            | inspect.NamedTupleType()
            | inspect.TypedDictType()
        ):
            yield path, "object"
            for field in declared.fields:
                yield from walk_type(f"{path}.{field.encode_name}", field.type)
        case _:
            yield path, kind_of(declared)


def walk_value(path: str, value: object, types: Types) -> Keys:
    declared = types.get(path)
    if declared is None or declared is dict:
        yield path, kind_of(value)
        if isinstance(value, list):
            for item in value:
                yield from walk_value(f"{path}[]", item, types)
        elif isinstance(value, dict):
            for key, item in value.items():
                yield from walk_value(
                    f"{path}.{'*' if declared or key.isdigit() else key}", item, types
                )
        return
    keys = [*walk_type(path, inspect.type_info(declared))]
    yield from keys
    if isinstance(value, dict) and (fields := getattr(inspect.type_info(declared), "fields", ())):
        names = {field.encode_name for field in fields}
        assert names <= {*value}, f"{path} lacks some fields of {declared}: {value}"
        yield from walk_value(path, {key: value[key] for key in {*value} - names}, {})


def parse_documents(text: str) -> list[Any]:
    """Parse one indented document, or one document per line."""
    return [json.loads(each) for each in re.split(r"\n(?=[\[{])", text)]


def read_documented(prefix: str) -> Keys:
    """Yield the keys that status.md lists. Only these keys of a daemon's status are public."""
    page = (REFERENCE / "status.md").read_text()
    rows = re.findall(
        r"^\| `(.+?)` \| (number|text|true or false|list|object) \|", page, re.MULTILINE
    )
    for cell, kind in rows:
        for path in cell.split("`, `"):
            start, names, end = re.split(r"[{}]", path) if "{" in path else (path, "", "")
            if re.match(prefix, path):
                yield from (
                    (f".{start}{name}{end}", DOCUMENTED_KINDS.get(kind, kind))
                    for name in names.split(",")
                )


class Site(ExitStack):
    """A ring of two nodes with AIS daemons, and a store of one member, with something to show."""

    def __init__(self, directory: Path) -> None:
        super().__init__()
        self.directory, self.node, self.url = directory, directory / "node1", f"unix:{directory}/s"
        self.job = 0

    def start_daemons(self) -> None:
        key = local_cluster.make_key(self.directory)
        text = local_cluster.configuration(2, local_cluster.free_network(2), key)
        text = re.sub(r"token: \d+", "token: 10000", text)  # a stall must not split the ring
        daemons = [local_cluster.Daemon(self.directory / f"node{n + 1}", n, text) for n in (0, 1)]
        services = local_cluster.make_ais_daemons(self.directory, daemons)
        self.callback(local_cluster.stop_all, [*services, *daemons])
        for daemon in daemons:
            daemon.start()
        local_cluster.await_members(daemons)
        for service in services:
            service.start()
        local_cluster.await_service(services)
        session = self.enter_context(ais.blocking.connect(self.node))
        self.enter_context(session.checkpoint("c"))
        local_cluster.make_key(self.directory, "key")

    def fill_store(self) -> None:
        cluster = self.enter_context(blocking.connect(self.url))
        queue = cluster.open("q", blocking.Queue)
        for _ in range(2):
            self.job = queue.put("job", attempts=1)
            with suppress(ZeroDivisionError), queue.reserve():
                raise ZeroDivisionError
        cluster.open("running", blocking.Queue).put("job", key="k")
        cluster.open("running", blocking.Queue).take()
        cluster.lock("held").acquire()

    def start(self, line: str, **options: Any) -> Process:
        program, *words = line.format(job=self.job, uid=os.getuid(), node=self.node).split()
        script = self.directory / program  # Corosync's tools go by the name of the file
        if not script.exists():  # an earlier command may still be reading it
            script.write_text("from unisono.cli.main import main\nraise SystemExit(main())\n")
        variables = {"UNISONO_INSTANCE": str(self.node), "UNISONO_URL": self.url}
        options = {"stdin": subprocess.DEVNULL, "stdout": subprocess.PIPE, "text": True} | options
        return self.enter_context(
            running(script, *words, fork=True, variables=variables, cwd=self.directory, **options)
        )

    def run(self, line: str, status: int = 0) -> list[Any]:
        process = self.start(line, stderr=subprocess.PIPE)
        output, errors = process.communicate(timeout=SECONDS_MAX)
        assert process.returncode == status, f"{line}: {output}{errors}"
        return parse_documents(errors if line.startswith("unisono lock") else output)


def read_line(process: Process) -> Any:
    assert process.stdout is not None
    return json.loads(process.stdout.readline())


def track_key(site: Site) -> Any:
    """Return a change that cmapctl reports. It does not say when it has started to track."""
    tracker = site.start("unisono corosync cmapctl --json -t user.key", stdin=subprocess.PIPE)
    for value in range(CHANGES_MAX):
        assert (
            site.start(f"unisono corosync cmapctl -s user.key u32 {value}").wait(SECONDS_MAX) == 0
        )
        if select.select([tracker.stdout], [], [], 1)[0]:
            return read_line(tracker)
    raise AssertionError("cmapctl has reported no change")


def run_commands(site: Site) -> Iterator[tuple[str, Keys]]:
    """Yield the name of each command, with keys of its output."""
    site.start_daemons()
    member = site.start(f"unisono member --json --data-dir store --serve {site.url} --key-file key")
    yield "unisono member", walk_value("", read_line(member), {})
    site.fill_store()
    for line, types in RUNS.items():
        for document in site.run(line):
            yield line.partition(" --json")[0], walk_value("", document, types)
    # The Dict is gone by now, which shows how commands report an error.
    yield "unisono data get", walk_value("", site.run("unisono data get --json d k", 1)[0], {})

    yield "unisono corosync cmapctl", walk_value("", track_key(site), {})
    notifier = site.start("unisono corosync notifyd --json -f")
    yield "unisono corosync notifyd", walk_value("", read_line(notifier), {})
    listener = site.start("unisono group listen --json g")
    yield "unisono group listen", walk_value("", read_line(listener), {})
    with blocking.connect(site.node) as node, node.group("g") as group:
        group.send(b"text")
        group.send(b"\xff")
        for _ in range(3):  # the sender's arrival, and its messages
            yield "unisono group listen", walk_value("", read_line(listener), {})

    (status,) = site.run("unisono status --json")
    yield "unisono status", walk_value(".store", status["store"], {".store": Overview})
    # test_documented_status_keys_exist checks the other rows, under their conditions.
    yield "unisono status", read_documented(r"(?!diagnosis\.|ais\.|fencing\.)")
    for name, prefix in (("unisono status", "diagnosis"), ("unisono ais status", "ais")):
        (status,) = site.run(f"{name} --json --instance {{node}}")
        for path, _ in read_documented(rf"{prefix}\."):
            yield name, ((path, kind_of(value)) for _, value in find(path[1:], status))


def list_keys() -> Iterator[str]:
    """Yield a line for each key path of each command, with the types of its values."""
    kinds: defaultdict[str, set[str]] = defaultdict(set)

    def add(command: str, keys: Keys) -> None:
        for path, kind in keys:
            kinds[f"{command} --json {path}".strip()].add(kind)

    for command, declared in DECLARED.items():
        add(command, walk_type("", inspect.type_info(declared)))
    versions = "fencing.cluster.versions"
    add(
        "unisono fence versions",
        ((path.replace(f".{versions}", ""), kind) for path, kind in read_documented(versions)),
    )
    with TemporaryDirectory(dir="/tmp") as directory, Site(Path(directory)) as site:
        for command, keys in run_commands(site):
            add(command, keys)
    for name, found in kinds.items():
        yield f"{name}: {'|'.join(sorted(found - {''}))}".removesuffix(": ")
