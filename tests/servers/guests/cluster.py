"""A Pacemaker cluster on the two guests, with sbd, DLM, GFS2 or OCFS2, and the observed resources.

`job` must run on one node at a time and prefers `one`. With fencing by disk, a floating address
moves with it. `writer` runs on both nodes. The timeouts are several times the usual ones, because
the guests are emulated.
"""

import json
import secrets
from collections.abc import Callable, Sequence
from typing import Final, Literal, TypeAlias

from tests.rigs.guests.qemu import ADDRESSES, Guest, GuestPair
from tests.servers.guests import observer

Fencing: TypeAlias = Literal["disk", "watchdog"]
Resume: TypeAlias = Callable[[Fencing], None]
TOKEN_MS: Final = 10_000
WATCHDOG_SECONDS: Final = 20
FENCING_SECONDS: Final = 2 * WATCHDOG_SECONDS
WITNESS_ADDRESS: Final = "198.51.100.3"
"""The address of an optional third node, which only votes."""
REPORTS_MIN: Final = 5
"""Number of new reports that count as progress."""
MAIN_PID: Final = '"$(systemctl show -P MainPID corosync)"'
JOB: Final = '<primitive id="job" class="ocf" provider="guest" type="workload"/>'
HOME: Final = '<rsc_location id="home" rsc="job" node="one" score="100"/>'

_FLOATING_ADDRESS: Final = "192.0.2.100"
_SERVICE: Final = f"""<group id="service">
  <primitive id="address" class="ocf" provider="heartbeat" type="IPaddr2">
    <instance_attributes id="floating">
      <nvpair id="ip" name="ip" value="{_FLOATING_ADDRESS}"/>
      <nvpair id="nic" name="nic" value="eth0"/>
      <nvpair id="prefix" name="cidr_netmask" value="24"/>
    </instance_attributes>
  </primitive>{JOB}
</group>"""
_OPERATIONS: Final = """<op_defaults><meta_attributes id="operations">
  <nvpair id="timeout" name="timeout" value="300s"/></meta_attributes></op_defaults>"""
_MOUNT_AND_WRITER: Final = """
<primitive id="{kind}" class="ocf" provider="heartbeat" type="Filesystem">
  <instance_attributes id="mount">
    <nvpair id="device" name="device" value="/dev/vdc"/>
    <nvpair id="directory" name="directory" value="/mnt/shared"/>
    <nvpair id="fstype" name="fstype" value="{kind}"/>
  </instance_attributes>
</primitive>
<primitive id="writer" class="ocf" provider="guest" type="workload"/>"""
_MAKE_FILE_SYSTEM: Final = {
    "gfs2": "mkfs.gfs2 -O -K -j 2 -J 8 -p lock_dlm -t lab:shared /dev/vdc",
    "ocfs2": "mkfs.ocfs2 -F -N 2 -J size=8M --cluster-stack=pcmk --cluster-name=lab /dev/vdc",
}
_FENCE_DEVICE: Final = """
<primitive id="poison" class="stonith" type="fence_sbd"><instance_attributes id="sbd">
  <nvpair id="devices" name="devices" value="/dev/vdb"/>
  <nvpair id="power" name="power_timeout" value="120"/>
  <nvpair id="hosts" name="pcmk_host_list" value="one two"/>
</instance_attributes></primitive>"""


def corosync_conf(
    votes: dict[str, int], quorum: str = "", more: str = "", token_ms: int = TOKEN_MS
) -> str:
    """Return a script that writes the key and the configuration: knet, encrypted as pcs does it."""
    addresses = ADDRESSES | {"witness": WITNESS_ADDRESS}
    nodes = "".join(
        f"node {{\nname: {name}\nnodeid: {number}\nring0_addr: {addresses[name]}\n"
        f"quorum_votes: {count}\n}}\n"
        for number, (name, count) in enumerate(votes.items(), 1)
    )
    text = (
        f"totem {{\nversion: 2\ncluster_name: lab\ntransport: knet\ntoken: {token_ms}\n"
        f"crypto_cipher: aes256\ncrypto_hash: sha256\n}}\nnodelist {{\n{nodes}}}\n"
        f"quorum {{\nprovider: corosync_votequorum\n{quorum}\n}}\n"
        f"logging {{\nto_syslog: yes\n}}\n{more}"
    )
    key = f"(umask 077; echo {secrets.token_hex(128)} >/etc/corosync/authkey)\n"
    return write("/etc/corosync/corosync.conf", text) + key


def write(path: str, text: str) -> str:
    """Return a script that writes `text` to a file."""
    return f"cat >{path} <<'END'\n{text}\nEND\n"


def _cib(fencing: Fencing, resources: str, constraints: str) -> str:
    options = {"no-quorum-policy": "freeze", "stonith-timeout": "300s"}
    if fencing == "watchdog":
        options = {"stonith-watchdog-timeout": f"{FENCING_SECONDS}s", "stonith-timeout": "300s"}
    pairs = "".join(f'<nvpair id="{k}" name="{k}" value="{v}"/>' for k, v in options.items())
    return f"""<cib admin_epoch="0" epoch="1" num_updates="0" validate-with="pacemaker-4.0">
<configuration>
<crm_config><cluster_property_set id="cib-bootstrap-options">{pairs}</cluster_property_set>
</crm_config>
<nodes><node id="1" uname="one"/><node id="2" uname="two"/></nodes>
<resources>{_FENCE_DEVICE if fencing == "disk" else ""}{resources}</resources>
<constraints>{HOME}{constraints}</constraints>
{_OPERATIONS}
</configuration><status/></cib>"""


def above_dlm(resources: str) -> str:
    """Return a clone that starts DLM on every node, and then `resources`."""
    return f"""<clone id="everywhere">
  <meta_attributes id="clone"><nvpair id="interleave" name="interleave" value="true"/>
  </meta_attributes>
  <group id="storage">
    <primitive id="dlm" class="ocf" provider="pacemaker" type="controld"/>{resources}
  </group>
</clone>"""


def boot(lab: GuestPair, fencing: Fencing) -> str:
    """Boot both guests, prepare sbd's disk, and return the script that configures their ring."""
    lab.power_on(*lab.guests)
    lab.one.run(f"sbd -d /dev/vdb -1 {WATCHDOG_SECONDS} -4 {FENCING_SECONDS} create")
    if fencing == "watchdog":  # Self-fencing needs a real majority, so only `one` may fail.
        return corosync_conf({"one": 1, "two": 2}, "wait_for_all: 1")
    script = corosync_conf({"one": 1, "two": 1}, "two_node: 1")
    return script + "echo SBD_DEVICE=/dev/vdb >>/etc/default/sbd\n"


def start(lab: GuestPair, fencing: Fencing, file_system: str = "gfs2") -> None:
    """Boot and configure both guests, and wait until all resources are running."""
    script = boot(lab, fencing)
    lab.one.run(_MAKE_FILE_SYSTEM[file_system])
    storage = above_dlm(_MOUNT_AND_WRITER.format(kind=file_system))
    start_services(lab, script, fencing, (_SERVICE if fencing == "disk" else JOB) + storage)
    wait_for_progress(lab, job=lab.one, writers=lab.guests)


def start_services(
    lab: GuestPair, script: str, fencing: Fencing, resources: str, constraints: str = ""
) -> None:
    """Run `script` on both guests, and start the cluster's services without waiting for them."""
    script += write("/var/lib/pacemaker/cib/cib.xml", _cib(fencing, resources, constraints))
    script += f"""
        chown hacluster:haclient /var/lib/pacemaker/cib/cib.xml
        sed -i '/^SBD_WATCHDOG_TIMEOUT=/s/=.*/={WATCHDOG_SECONDS}/' /etc/default/sbd
        SYSTEMCTL_SKIP_SYSV=1 systemctl -q enable sbd corosync pacemaker
        sync
        systemctl start --no-block corosync pacemaker"""
    for guest in lab.guests:
        guest.run(script)


def reports(lab: GuestPair) -> list[observer.Report]:
    return observer.parse(lab.reports.read_text())


def wait_for_progress(lab: GuestPair, job: Guest, writers: Sequence[Guest]) -> None:
    """Wait for new reports from `job` on the given guest, and from the given writers."""
    expected = [("job", job.name), *(("writer", guest.name) for guest in writers)]
    seen = len(reports(lab))

    def has_progressed() -> bool:
        sources = [(report.resource, report.node) for report in reports(lab)[seen:]]
        return all(sources.count(source) >= REPORTS_MIN for source in expected)

    lab.wait_until(f"these report: {expected}", has_progressed)


def wait_for_takeover(lab: GuestPair) -> None:
    """Wait until `two` runs `job` and writes again, whether or not `one` has been reset."""
    lab.one.may_go_off = True
    wait_for_progress(lab, job=lab.two, writers=[])
    wait_for_progress(lab, job=lab.two, writers=[lab.two])


def address_holders(lab: GuestPair) -> list[Guest]:
    """Return the guests whose kernel has the floating address, whatever Pacemaker reports."""
    return [guest for guest in lab.guests if guest.run(f"ip address show to {_FLOATING_ADDRESS}")]


def daemon_of(guest: Guest) -> str:
    """Return "unisono" or "corosync", according to the executable of the running service."""
    executable = guest.run(f"readlink /proc/{MAIN_PID}/exe")
    if executable.startswith("/usr/bin/python3"):
        return "unisono"
    assert executable == "/usr/sbin/corosync", executable
    return "corosync"


def running_release(guest: Guest) -> str:
    """Return the release of the running Unisono daemon, which may not be the installed one."""
    status = json.loads(guest.run("unisono status --json"))
    number = list(ADDRESSES).index(guest.name) + 1
    return next(str(member["release"]) for member in status["releases"] if member["node"] == number)


def fencing_history(guest: Guest) -> str:
    return guest.run("stonith_admin --history '*' --verbose --output-as xml")


def assert_never_fenced(guest: Guest) -> None:
    """Assert that Pacemaker has no record of any fencing, whether pending, failed or complete."""
    history = fencing_history(guest)
    assert "<fence_event" not in history, history


def assert_safe(lab: GuestPair, reader: Guest) -> None:
    """Assert that `job` never ran twice, and that `reader` finds every acknowledged line."""
    observed = reports(lab)
    overlaps = observer.overlaps(observed)
    assert not overlaps, overlaps
    lost = observer.lost_lines(observed, reader.run("cat /mnt/shared/lines"))
    assert not lost, f"acknowledged, but not stored: {lost}"
    lines = sum(report.resource == "writer" for report in observed)
    lab.note(f"job never ran twice, and all {lines} acknowledged lines are stored")
