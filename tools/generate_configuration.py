"""Generate the configuration reference pages of the three daemons from their schemas.

Usage: python -m tools.generate_configuration [--check]
"""

import sys
from collections.abc import Iterable, Iterator

from tools.pages import REFERENCE, finish
from unisono._base.config.directive import Directive, Hazard, SectionSchema, Status
from unisono.ais.services.configuration import SECTIONS as AIS_SECTIONS
from unisono.engine.config.schema import SECTIONS
from unisono.fencing.core.schema import SECTIONS as FENCING_SECTIONS

AIS_HEADER = """\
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

* A principal is selected with `uid=USER`, `gid=GROUP`, `node=ID`, `realm=N` and `label=TEXT`, all
  of which must match. The shorthands are `owner` (the user that created the object), `same` (that
  user and group) and `everybody`. A leading `not` denies access to the matching principals. If a
  `node` section specifies that principals are identified by name, use `user=NAME` and `group=NAME`.
* A comment needs a line of its own. Only `admit`, `create` and `policy` may have several values.
* The permissions are `open`, `read`, `write`, `send`, `receive`, `lock`, `status`, `manage`,
  `see_pid` and `all`.
* The `logging` section has [the same keys](configuration.md#logging) as for `unisonod`. The audit
  log is the subsystem `AUDIT`.
* `unisono-aisd -t` validates a file. Run it as the user that owns the key.
* SIGHUP or `systemctl reload unisono-aisd` reloads the file
  atomically. Only changes to `key_file`, `allow_insecure_ring`, `instance`, `group`, `nodes` and
  the `node` sections require a restart. `systemctl reload` fails if the file is invalid. If a
  valid file cannot be applied, only the log reports it.
"""
FENCING_HEADER = """\
<!-- Written by tools/generate_configuration.py from the schema; do not edit. -->
# Configuration of the fencing host daemon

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

* Values are enclosed in double quotes, `#` starts a comment, and names are case-insensitive.
* If a section or key is repeated, the last occurrence wins. To use several listeners or backends of
  the same type, give each a label, as in `tcp = "storage" { ... }`, and refer to it by that label,
  for example in `listener`.
* Unknown names cause a warning. The file is refused if a misspelt, misplaced or overridden part
  would leave a more permissive default in force: that of `groups`, `cluster`, a listener's
  `key_file`, `interface`, `callback_networks` or `callback_ports`, or a serial listener's `path`.
  It is also refused if a repeated `insecure`, `single_host`, `start_on_reboot` or `unknown` ends
  with the permissive value after another one.
* The `logging` section has [the same keys](configuration.md#logging) as for `unisonod`.
* `unisono-fenced -t` validates a file. SIGHUP or `systemctl reload unisono-fenced` reloads it
  atomically. Only changes to `state_dir`, `foreground` and `cluster` require a restart.
  `systemctl reload` fails if the file is invalid. If a valid file cannot be applied, for example
  because a port is in use, only the log reports it.

## Key rotation

A listener accepts the keys in both `key_file` and `second_key_file`, so VMs and hosts can switch
keys one at a time. Install the new key as the second key on all hosts, and copy it to the VMs. Then
make it the first key and remove the second.

A VM can also have its own key, in a `keys.key` section that is labelled with the VM's name. A
request signed with that key is attributed to the VM regardless of its source address, and a group
can refer to the VM with `key`.

"""
DAEMON_HEADER = """\
<!-- Written by tools/generate_configuration.py from the schema; do not edit. -->
# Configuration

`unisonod` reads `corosync.conf` in the format of corosync.conf(5). This page lists every key with
its default and its allowed values. The `status` column shows whether this version supports the key.
The `reload` column shows what [a reload](../how-to/change-the-configuration.md) does with a change:

| reload | effect |
| --- | --- |
| live | The change is applied. |
| restart | The rest of the file is applied, and the key awaits a restart of the daemon. |
{hazards}

An edit counts only if it changes an effective value. `ip_version`, for example, is refused only if
it changes an address or the transport. A key with an empty cell has no effect on `unisonod`, or
only one valid value.

"""


def reload_label(key: Directive) -> str:
    """Return what a reload does with a change of `key`, or "" if a change has no effect."""
    if key.reload:
        return "live"
    if key.status is not Status.SUPPORTED or key.low == key.high != 0:
        return ""
    label = f"refused ({hazard_name(key.hazard)})" if key.hazard else "restart"
    if key.knet_reload:
        return "live" if key.name.startswith("knet_") else f"live with knet, else {label}"
    return label


def hazard_name(hazard: Hazard) -> str:
    """Return the short name by which the tables refer to `hazard`."""
    return hazard.name.lower().replace("_", " ")


def hazard_rows() -> str:
    """Return the rows of the table that explains the refusals."""
    return "\n".join(
        f"| refused ({hazard_name(hazard)}) | Nothing is applied, because {hazard.value}. |"
        for hazard in Hazard
    )


def short_section_lines(section: SectionSchema) -> Iterator[str]:
    """Yield a section's heading and table without the status and reload columns.

    This format is used for the fencing and AIS daemons.
    """
    repeat_note = " May be repeated." if section.repeated else ""
    yield f"## {section.path}\n\n{section.description}{repeat_note}\n"
    keys = [key for key in section.keys.values() if key.status is not Status.OBSOLETE]
    if not section.keys:
        return
    if keys:
        yield "| key | default | allowed | meaning |"
        yield "| --- | --- | --- | --- |"
    for key in keys:
        yield f"| `{key.name}` | {key.default_text} | {key.allowed} | {key.description} |"
    if obsolete := [f"`{key.name}`" for key in section.keys.values() if key not in keys]:
        yield f"\nAccepted but ignored: {', '.join(obsolete)}."
    yield ""


def section_lines(section: SectionSchema) -> Iterator[str]:
    """Yield the heading and table for a section of corosync.conf."""
    repeat_note = " May be repeated." if section.repeated else ""
    yield f"## {section.path}\n\n{section.description}{repeat_note}\n"
    if section.keys:
        yield "| key | default | allowed | status | reload | meaning |"
        yield "| --- | --- | --- | --- | --- | --- |"
    for key in section.keys.values():
        cells = (
            f"`{key.name}`",
            key.default_text,
            key.allowed + ("; 0 selects the default" if key.zero_is_default else ""),
            key.status.value,
            reload_label(key),
            key.description,
        )
        yield f"| {' | '.join(cell.replace('|', '/') for cell in cells)} |"
    yield ""


def render_page(header: str, lines: Iterable[str]) -> str:
    """Join a page header and its body lines."""
    return header + "\n".join(lines).rstrip() + "\n"


def main() -> int:
    daemon = (line for section in SECTIONS.values() for line in section_lines(section))
    fencing = (
        line for section in FENCING_SECTIONS.values() for line in short_section_lines(section)
    )
    services = (line for section in AIS_SECTIONS.values() for line in short_section_lines(section))
    return finish(
        {
            REFERENCE / "configuration.md": render_page(
                DAEMON_HEADER.format(hazards=hazard_rows()), daemon
            ),
            REFERENCE / "fencing-configuration.md": render_page(FENCING_HEADER, fencing),
            REFERENCE / "ais-configuration.md": render_page(AIS_HEADER, services),
        }
    )


if __name__ == "__main__":
    sys.exit(main())
