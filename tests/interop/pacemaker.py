"""Set-up for running Debian's Pacemaker on a host whose /run and /var/log are private."""

from pathlib import Path
from typing import Final

PRIVATE_STATE: Final = """
mkdir -p /run/crm /run/lock /run/resource-agents /run/pacemaker
mkdir -p /var/log/pacemaker /var/lib/pacemaker
mount --bind /run/pacemaker /var/lib/pacemaker
for each in blackbox cib cores pengine; do mkdir /var/lib/pacemaker/$each; done
chown -R hacluster:haclient /var/lib/pacemaker /var/log/pacemaker /run/crm
"""
"""A script that gives Pacemaker empty directories of its own."""
_WRITER: Final = """#!/bin/sh
case $1 in
meta-data) echo '<?xml version="1.0"?><resource-agent name="Writer"><version>1.0</version>
<longdesc>Writes to a shared disk</longdesc><shortdesc>Writes</shortdesc><parameters/><actions>
<action name="start" timeout="20"/><action name="stop" timeout="20"/>
<action name="monitor" timeout="20" interval="5"/><action name="meta-data" timeout="5"/></actions>
</resource-agent>' ;;
start)
  [ -e /run/writer ] && exit 0
  setsid sh -c 'while echo $(hostname) >>{disk}; do sleep 0.1; done' >/dev/null 2>&1 </dev/null &
  echo $! >/run/writer ;;
stop) [ ! -e /run/writer ] || kill $(cat /run/writer); rm -f /run/writer ;;
monitor) [ -e /run/writer ] || exit 7 ;;
esac
"""


def provide_writer(directory: Path, disk: Path) -> str:
    """Create the resource agent `ocf:test:Writer`, which keeps appending its host's name to `disk`.

    Return a script that installs it on a host.
    """
    agent = directory / "agents" / "test" / "Writer"
    agent.parent.mkdir(parents=True)
    agent.write_text(_WRITER.replace("{disk}", str(disk)))
    agent.chmod(0o755)
    installed = "/usr/lib/ocf/resource.d"
    return f"mount -t overlay overlay -o lowerdir={directory}/agents:{installed} {installed}\n"
