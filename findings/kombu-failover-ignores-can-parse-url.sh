#!/usr/bin/env bash
# kombu 5.7.0: a transport that parses its own URL gets the whole URL only until the first failover.
#
# With `can_parse_url`, `Connection.hostname` is the complete URL. When the connection moves to an alternate, as listed
# after `;`, kombu parses that one itself. The transport then finds only the host name there.
cd "$(dirname "$0")"
packages=(kombu==5.7.0)
. ./python.sh
observe <<'END'
from kombu import Connection
from kombu.transport import TRANSPORT_ALIASES, memory


class Transport(memory.Transport):
    can_parse_url = True


TRANSPORT_ALIASES["own"] = "__main__:Transport"
connection = Connection("own://one:7001/shop;own://two:7001/shop")
expect("hostname at first", connection.hostname, "own://one:7001/shop")
connection.maybe_switch_next()
expect("hostname after a failover", connection.hostname, "two")
END
