#!/usr/bin/env bash
# etcd 3.4.23 (Debian 12): a clean stop of the leader fails writes on the members that keep running.
#
# On SIGTERM the leader hands its role over to another member before it exits. A write that a healthy
# follower accepted during the hand-over is not retried with the new leader, however. Its client gets "etcdserver: request
# timed out" after seven seconds. Stopping a follower costs the other members' clients nothing like that, so the
# longest request in a rolling restart depends on which member is measured.
cd "$(dirname "$0")"
packages=(etcd-server=3.4.23-4+b4)
. ./hosts.sh
cd "$folder"
etcd --version | sed -n 1p

cat >program.py <<'END'
import json, subprocess, sys, time
from concurrent.futures import ThreadPoolExecutor
from http.client import HTTPConnection

def post(n, path, body):
    connection = HTTPConnection("127.0.0.1", 2370 + n, timeout=20)
    connection.request("POST", "/v3/" + path, json.dumps(body))
    return json.load(connection.getresponse())

def write(n):
    errors, end = set(), time.monotonic() + 3
    while (start := time.monotonic()) < end:
        if error := post(n, "kv/put", {"key": "YQ==", "value": "Yg=="}).get("error"):
            errors.add(f"{error} after {int(time.monotonic() - start)} s")
    return errors

role, peers = sys.argv[1], [f"http://127.0.0.1:{2380 + n}" for n in range(3)]
members = [subprocess.Popen([
    "etcd", f"--name={n}", f"--data-dir={role}{n}", f"--listen-peer-urls={peer}", f"--initial-advertise-peer-urls={peer}",
    f"--listen-client-urls=http://127.0.0.1:{2370 + n}", f"--advertise-client-urls=http://127.0.0.1:{2370 + n}",
    "--initial-cluster=" + ",".join(f"{k}={each}" for k, each in enumerate(peers)),
], stderr=subprocess.DEVNULL) for n, peer in enumerate(peers)]
time.sleep(5)
statuses = [post(n, "maintenance/status", {}) for n in range(3)]
used, follower, leader = sorted(range(3), key=lambda n: statuses[n]["leader"] == statuses[n]["header"]["member_id"])
with ThreadPoolExecutor(32) as pool:
    results = pool.map(write, [used] * 32)
    time.sleep(1)
    members[leader if role == "leader" else follower].terminate()
    print(", ".join(sorted(set().union(*results))) or "none")
END
stop() { # stop ROLE: print the errors that the clients of another follower see
  unshare --net --pid --fork sh -c "ip link set lo up && exec python3 program.py $1"
}
expect 'errors when a follower stops' "$(stop follower)" none
expect 'errors when the leader stops' "$(stop leader)" 'etcdserver: request timed out, possibly due to previous leader failure after 7 s'
