#!/usr/bin/env bash
# kombu 5.7.0 on Redis 7.0: with `global_keyprefix`, a passive declaration does not find a queue that has messages.
#
# The transport adds the prefix only to the Redis commands on a list, which lacks EXISTS and LRANGE. The declaration
# therefore fails with NOT_FOUND, and `channel.client.lrange` returns nothing, while `llen` counts the messages.
cd "$(dirname "$0")"
packages=(kombu==5.7.0 packaging==26.3 redis==8.2.1)
. ./python.sh
apt-get download -qq 'redis-tools=5:7.0.*' libjemalloc2 liblzf1 libatomic1 2>/dev/null
for archive in *.deb; do dpkg -x "$archive" .; done
ln -s redis-check-rdb usr/bin/redis-server # one program, which goes by its name
LD_LIBRARY_PATH=$(echo "$PWD"/usr/lib/*-linux-gnu) observe <<'END'
import os
import subprocess

from kombu import Connection
from kombu.exceptions import ChannelError


def inspect(prefix):
    url = f"redis+socket://{os.getcwd()}/socket"
    with Connection(url, transport_options={"global_keyprefix": prefix}) as connection:
        connection.ensure_connection(max_retries=10)
        connection.Producer().publish("task", routing_key="jobs")
        channel = connection.default_channel
        try:
            declared = channel.queue_declare("jobs", passive=True).message_count
        except ChannelError as error:
            declared = error.reply_code
        return channel.client.llen("jobs"), len(channel.client.lrange("jobs", 0, -1)), declared


command = ["usr/bin/redis-server", "--port", "0", "--save", "", "--unixsocket", "socket"]
with subprocess.Popen(command, stdout=subprocess.DEVNULL) as server:
    try:
        expect("llen, lrange and declaration with a prefix", inspect("shop/"), (1, 0, "404"))
        expect("the same without a prefix", inspect(""), (1, 1, 1))
    finally:
        server.terminate()
END
