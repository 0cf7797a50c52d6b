"""docs/reference/configuration.md and those of the other daemons from the tables of their keys.

Usage: python -m tools.generate_configuration [--check]
"""

import sys
from collections.abc import Iterable, Iterator

from tools.pages import REFERENCE, finish
from unisono._base.config.directive import SectionRow, Status
from unisono._base.config.schema import SECTIONS
from unisono._fencing.core.schema import SECTIONS as FENCING_SECTIONS
from unisono.ais._services.schema import SECTIONS as AIS_SECTIONS

AIS_HEAD = """\
<!-- Written by tools/generate_configuration.py from the schema; do not edit. -->
# Configuration of the AIS daemon

`unisono-aisd` reads `/etc/unisono-aisd.conf`, in the format of corosync.conf(5):

```text
ais {
    version: 1
    admit: gid=shop
    admit: uid=monitor
}
namespace {
    prefix: shop/
    create: gid=shop
    policy: all owner
    policy: open,read gid=shop
}
```

* Who is meant is said with `uid=USER`, `gid=GROUP`, `node=ID`, `realm=N` and `label=TEXT`, of which
  all must be true; or with `owner` (the user who made the object), `same` (that user and his group)
  or `everybody`. With `not` in front nobody of these may. Where a section `node` says that names
  count, write `user=NAME` and `group=NAME`.
* Rights are `open`, `read`, `write`, `send`, `receive`, `lock`, `status`, `manage`, `see_pid`, or
  `all`.
* The section `logging` has [the same keys](configuration.md#logging) as `unisonod`'s. The audit log
  is its subsystem `AUDIT`.
* `unisono-aisd -t` checks a file. SIGHUP, or `systemctl reload unisono-aisd`, applies it as a whole
  or not at all; only `key_file`, `allow_insecure_ring`, `instance`, `group`, `nodes` and the
  sections `node` need a restart.

"""
FENCED_HEAD = """\
<!-- Written by tools/generate_configuration.py from the schema; do not edit. -->
# Configuration of the host daemon for fencing

`unisono-fenced` reads `/etc/fence_virt.conf` in the format of fence_virtd:

```text
fence_virtd {
    listener = "multicast, tcp";
    backend = "libvirt";
}

listeners {
    multicast { interface = "virbr0"; }
    tcp { address = "192.168.122.1"; }
}

backends {
    libvirt { uri = "qemu:///system"; }
}
```

* Values are in double quotes. `#` begins a comment. Names can be written in any case.
* Of sections with the same name only the last one counts, and so with keys in a section. To have
  several listeners or backends of a kind, give each a label, `tcp = "storage" { ... }`, and name
  that in `listener`.
* The section `logging` has [the same keys](configuration.md#logging) as `unisonod`'s.
* `unisono-fenced -t` checks a file. SIGHUP, or `systemctl reload unisono-fenced`, applies it as a
  whole or not at all; only `state_dir` and `foreground` need a restart.

## Keys while they are changed

A listener accepts the keys of `key_file` and `second_key_file`. So machines and hosts can change
theirs one by one: give all hosts the new key as the second one, copy it to the machines, then make
it the first one and remove the second.

A machine can have a key of its own, in a section `keys.key` with the name of the machine as its
label. What that key signs is this machine's request, whatever address it comes from, and a group
can name it with `key`.

"""
HEAD = """\
<!-- Written by tools/generate_configuration.py from the schema; do not edit. -->
# Configuration

`unisonod` reads `corosync.conf` in the format of corosync.conf(5). This page lists every key with
its default and its allowed values. `status` says whether a key already has an effect. Keys with
`yes` under `reload` can be changed [while the daemon
runs](../how-to/change-the-configuration.md), those with `knet` if that is the transport; the others
need a restart.

"""


def fenced_lines(section: SectionRow) -> Iterator[str]:
    """The same without columns that say nothing there: every key has an effect, and can change."""
    again = " May be repeated." if section.repeated else ""
    yield f"## {section.path}\n\n{section.meaning}{again}\n"
    keys = [key for key in section.keys.values() if key.status is not Status.OBSOLETE]
    if not section.keys:
        return
    if keys:
        yield "| key | default | allowed | meaning |"
        yield "| --- | --- | --- | --- |"
    for key in keys:
        yield f"| `{key.name}` | {key.default_text} | {key.allowed} | {key.meaning} |"
    if obsolete := [f"`{key.name}`" for key in section.keys.values() if key not in keys]:
        yield f"\nAccepted, without effect: {', '.join(obsolete)}."
    yield ""


def section_lines(section: SectionRow) -> Iterator[str]:
    """A heading and a table."""
    again = " May be repeated." if section.repeated else ""
    yield f"## {section.path}\n\n{section.meaning}{again}\n"
    if section.keys:
        yield "| key | default | allowed | status | reload | meaning |"
        yield "| --- | --- | --- | --- | --- | --- |"
    for key in section.keys.values():
        cells = (
            f"`{key.name}`",
            key.default_text,
            key.allowed + ("; 0 is the default" if key.zero_is_default else ""),
            key.status.value,
            "yes" if key.reload else "knet" if key.knet_reload else "",
            key.meaning,
        )
        yield f"| {' | '.join(cell.replace('|', '/') for cell in cells)} |"
    yield ""


def page(head: str, lines: Iterable[str]) -> str:
    """A whole page."""
    return head + "\n".join(lines).rstrip() + "\n"


def main() -> int:
    own = (line for section in SECTIONS.values() for line in section_lines(section))
    fencing = (line for section in FENCING_SECTIONS.values() for line in fenced_lines(section))
    services = (line for section in AIS_SECTIONS.values() for line in fenced_lines(section))
    return finish(
        {
            REFERENCE / "configuration.md": page(HEAD, own),
            REFERENCE / "fencing-configuration.md": page(FENCED_HEAD, fencing),
            REFERENCE / "ais-configuration.md": page(AIS_HEAD, services),
        }
    )


if __name__ == "__main__":
    sys.exit(main())
