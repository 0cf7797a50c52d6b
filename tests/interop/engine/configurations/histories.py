"""Generates histories of a corosync.conf: starts, reloads, and nodes that stop and return.

A file is a flat mapping from dotted names to values, in which a node is numbered by its ID. All
hosts always have the same file. No timer is short enough to expire on a busy machine.
"""

from collections.abc import Callable, Iterator, Mapping
from functools import partial
from random import Random
from typing import Any, Final, NamedTuple, TypeAlias

from tests.rigs.namespaces.network import Network

File: TypeAlias = Mapping[str, Any]
"""In an edit, None removes a key, or a section with all its keys."""

STEPS: Final = 10
NODES_MAX: Final = 6
DEVICE: Final = {"quorum.device.model": "net", "quorum.device.net.host": "arbiter"}
DEVICE_RIVALS: Final = tuple(
    f"quorum.{name}"
    for name in ("two_node", "last_man_standing", "auto_tie_breaker", "allow_downscale")
)
_LINK: Final = "totem.interface.0"
_BASE: Final = {
    "totem.version": 2,
    "totem.cluster_name": "unison",
    "quorum.provider": "corosync_votequorum",
    "quorum.last_man_standing_window": 3_600_000,
    "system.sched_rr": "no",
    "logging.to_stderr": "yes",
    "logging.to_syslog": "no",
}
_TIMERS: Final = {
    "totem.token": (0, 3000, 3333, 4999),
    "totem.token_coefficient": (0, 125, 651),
    "totem.token_retransmits_before_loss_const": (0, 3, 10, 20),
    "totem.token_retransmit": (0, 200, 500),
    "totem.token_warning": (0, 50, 100),
    "totem.hold": (0, 14, 100),
    "totem.consensus": (0, 4000, 9000),
    "totem.join": (0, 60, 200),
    "totem.send_join": (0, 10),
    "totem.merge": (0, 100),
    "totem.fail_recv_const": (0, 5000),
    "totem.seqno_unchanged_const": (0, 10),
    "totem.miss_count_const": (0, 8),
    "totem.window_size": (0, 100),
    "totem.max_messages": (0, 20),
    "totem.knet_pmtud_interval": (0, 60),
    f"{_LINK}.knet_pong_count": (0, 1, 3),
}
ODDITIES: Final[dict[str, File]] = {
    "a unit": {"totem.token": "5s"},
    "consensus below join": {"totem.consensus": 40},
    "a short hold": {"totem.hold": 13},
    "a warning above 100%": {"totem.token_warning": 101},
    "a duplicate node ID": {"nodelist.node.2.nodeid": 1},
    "an unknown key": {"totem.tokn": 1},
    "an invalid switch": {"totem.block_unlisted_ips": "maybe"},
    "an invalid priority": {"system.priority": "high"},
    "an invalid code point": {"totem.ip_dscp": "fast"},
    "a nameless subsystem": {
        "logging.logger_subsys.subsys": "",
        "logging.logger_subsys.debug": "off",
    },
    "a negative version": {"totem.config_version": -1},
    "an unknown provider": {"quorum.provider": "votequorum"},
    "a relative watchdog": {"resources.watchdog_device": "none"},
    "an invalid failover": {"totem.failover_timeout": "3s"},
    "an unused link": {"totem.interface.5.mcastport": 6005},
    "no compression": {"totem.knet_compression_model": "none"},
    "a high level": {"totem.knet_compression_model": "zlib", "totem.knet_compression_level": 12},
    "another port": {f"{_LINK}.mcastport": 6000},
    "another name": {"totem.cluster_name": "choir"},
    "another MTU": {"totem.netmtu": 1400},
    "another transport": {"totem.transport": "udp"},
    **{f"a device and {name}": {**DEVICE, name: 1} for name in DEVICE_RIVALS},
    "a device without votes": {**DEVICE, "quorum.device.votes": None, "quorum.expected_votes": 9},
}
"""Mistakes and unusual changes."""


class Step(NamedTuple):
    """What the administrator does next."""

    action: str
    """`start` a new cluster, `reload` on one host, or `bounce` the last host: stop or start it."""
    edit: Callable[[File], File] = dict
    """Derives the new file from the last one on which both implementations have agreed."""
    host: int = 1


class History(NamedTuple):
    """The steps for a cluster whose first `hosts` nodes exist. The others are only listed."""

    hosts: int
    file: File
    steps: list[Step]


def nodes_of(file: File) -> dict[int, int]:
    """Return the votes of each listed node."""
    numbers = {int(key.split(".")[2]) for key in file if key.startswith("nodelist.node.")}
    return {n: file.get(f"nodelist.node.{n}.quorum_votes", 1) for n in sorted(numbers)}


def edited(file: File, edit: File) -> File:
    removed = tuple(f"{key}." for key, value in edit.items() if value is None)
    kept = {key: value for key, value in file.items() if not f"{key}.".startswith(removed)}
    return kept | {key: value for key, value in edit.items() if value is not None}


def node(n: int, links: tuple[int, ...] = (0,)) -> File:
    """Return the keys of node `n`. Link 0 uses IPv4, and link 1 IPv6."""
    addresses = {f"ring{link}_addr": Network.addresses(n)[link] for link in links}
    keys = {"nodeid": n, "name": f"host{n}", **addresses}
    return {f"nodelist.node.{n}.{key}": value for key, value in keys.items()}


def plain_file(nodes: int, links: tuple[int, ...] = (0,)) -> File:
    return _BASE | {k: v for n in range(1, nodes + 1) for k, v in node(n, links).items()}


def links_of(file: File) -> tuple[int, ...]:
    return tuple(link for link in (0, 1) if f"nodelist.node.1.ring{link}_addr" in file)


def render(file: File) -> str:
    """Return the text of a file."""
    tree: dict[str, Any] = {}
    for key, value in file.items():
        *sections, name = key.split(".")
        branch = tree
        for section in sections:
            branch = branch.setdefault(section, {})
        branch[name] = value
    return "".join(_lines(tree))


def _lines(tree: dict[str, Any]) -> Iterator[str]:
    for name, value in tree.items():
        if not isinstance(value, dict):
            yield f"{name}: {value}\n"
            continue
        instances = value.items() if name in {"node", "interface"} else [("", value)]
        for number, keys in instances:
            selector = {"linknumber": number} if name == "interface" else {}
            yield from (f"{name} {{\n", *_lines(selector | keys), "}\n")


def _timer(random: Random, _file: File, _hosts: int) -> File:
    key = random.choice(["totem.token", random.choice([*_TIMERS])])
    return {key: random.choice([None, *_TIMERS[key]])}


def _node(random: Random, file: File, hosts: int) -> File:
    n = random.randint(hosts + 1, NODES_MAX)
    return {f"nodelist.node.{n}": None} if n in nodes_of(file) else node(n, links_of(file))


def _votes(random: Random, file: File, _hosts: int) -> File:
    n = random.choice([*nodes_of(file)])
    return {f"nodelist.node.{n}.quorum_votes": random.choice([None, 0, 1, 2, 3])}


def _expected(random: Random, _file: File, _hosts: int) -> File:
    return {"quorum.expected_votes": random.choice([None, None, 0, 2, 3, 5, 8])}


def _option(random: Random, file: File, _hosts: int) -> File:
    key = random.choice([*DEVICE_RIVALS, "quorum.wait_for_all", "quorum.expected_votes_tracking"])
    return {"quorum.device": None, key: random.choice([None, 0]) if file.get(key) else 1}


def _device(random: Random, file: File, _hosts: int) -> File:
    if "quorum.device.model" in file and random.random() < 0.5:
        return {"quorum.device": None}
    votes = {"quorum.device.votes": random.choice([None, 1, 2])}
    return {**DEVICE, **votes, **dict.fromkeys(DEVICE_RIVALS)}


def _link(_random: Random, file: File, _hosts: int) -> File:
    if "totem.transport" in file or 0 not in links_of(file):
        return {}
    has_link = 1 in links_of(file)
    return {
        f"nodelist.node.{n}.ring1_addr": None if has_link else Network.addresses(n)[1]
        for n in nodes_of(file)
    }


_EDITS: Final[tuple[Callable[[Random, File, int], File], ...]] = (
    *(_timer,) * 4, *(_node,) * 3, _votes, _votes, _expected, _option, _option, _device, _link,
)  # fmt: skip


def _edit(seed: float, count: int, hosts: int, file: File) -> File:
    random = Random(seed)
    for _ in range(count):
        file = edited(file, random.choice(_EDITS)(random, file, hosts))
    return edited(file, random.choice([*ODDITIES.values()])) if random.random() < 0.3 else file


def generate(seed: int) -> History:
    """Return the history for a seed."""
    random = Random(seed)
    hosts = random.choice([2, 2, 3])
    transport, links = random.choice([(None, (0,))] * 6 + [(None, (1,))] + [("udpu", (0,))] * 6)
    file = plain_file(random.randint(hosts, hosts + 2), links)
    steps = []
    for action in ["start", *random.choices(["reload", "bounce", "start"], [7, 2, 1], k=STEPS - 1)]:
        count = 3 if action == "start" else random.randint(1, 2)
        edit = partial(_edit, random.random(), count, hosts)
        steps.append(Step(action, edit, random.randint(1, hosts - 1)))
    return History(hosts, edited(file, {"totem.transport": transport}), steps)
