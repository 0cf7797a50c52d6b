#!/usr/bin/env bash
# CPython 3.11.9 on glibc 2.36 (Debian 12): reading small datagrams with recvmsg(65535) makes a process grow, even
# though it discards every datagram and its other data has a constant size. recvmsg_into does not.
#
# Totem's and knet's frames can be that large, so a receiver must offer that much space. CPython allocates all of it
# and shrinks the block afterwards. malloc then gives the small block to a long-lived object, such as a log entry, and
# the hole behind it is too small for the next read. tracemalloc shows nothing.
# Seen with 3.7 MB of entries: about 13 MB of growth with recvmsg, and 0.1 MB with recvmsg_into.
set -euo pipefail
folder=$(mktemp -d)
trap 'rm -rf "$folder"' EXIT
MAMBA_ROOT_PREFIX="$folder/root" micromamba create -q -y -p "$folder/env" -c conda-forge python=3.11.9 >/dev/null

cat >"$folder/program.py" <<'END'
import collections, random, socket, sys

method = sys.argv[1]
sender, receiver = socket.socketpair(type=socket.SOCK_DGRAM)
buffer, log = memoryview(bytearray(65535)), collections.deque(maxlen=5000)
random.seed(1)

def run(datagrams):
    """Receive, log and take snapshots. Return the resident megabytes."""
    for number in range(datagrams):
        sender.send(buffer[: random.randrange(500, 900)])
        if method == "recvmsg":
            receiver.recvmsg(len(buffer))
        else:
            bytes(buffer[: receiver.recvmsg_into([buffer])[0]])
        if number % 4 == 0:
            log.append(bytes(buffer[: random.randrange(500, 900)]))
        if number % 100 == 0:
            b"snapshot" * 40_000
    return int(open("/proc/self/status").read().split("RssAnon:")[1].split()[0]) / 1000

before = run(40_000)
growth = run(160_000) - before
print(f"{method}: grew by {growth:.1f} MB after the log was full")
if not (growth > 5 if method == "recvmsg" else growth < 1):
    raise SystemExit("the behaviour has changed")
END
for method in recvmsg recvmsg_into; do
  "$folder/env/bin/python" "$folder/program.py" "$method"
done
