#!/usr/bin/env bash
# libqb 2.0.6 and Corosync 3.1.7 (Debian 12): `cpg_mcast_joined` busy-waits if the daemon falls a few hundred requests
# behind. It neither sleeps nor returns CS_ERR_TRY_AGAIN, although the request ring is nearly empty.
#
# Each request is announced by one byte on a non-blocking socket, and libqb repeats that send until it succeeds. The
# client thus takes a whole core just when the daemon needs it.
cd "$(dirname "$0")"
. ./hosts.sh

host 1
join_hosts 1
write_conf 1
corosync_on 1
wait_for 20 on 1 corosync-cpgtool

send() { # send 2,000 small messages to a daemon that is busy for a second, and describe the slowest call
  on 1 python3 - "${daemons[0]}" <<'PYTHON'
import ctypes, os, resource, signal, struct, subprocess, sys, time

cpg, handle = ctypes.CDLL("libcpg.so.4"), ctypes.c_uint64()
assert cpg.cpg_initialize(ctypes.byref(handle), None) == 1
assert cpg.cpg_join(handle, struct.pack("I132s", 5, b"group")) == 1
message = ctypes.create_string_buffer(8)
vector = struct.pack("PN", ctypes.addressof(message), 8)
os.kill(int(sys.argv[1]), signal.SIGSTOP)
subprocess.Popen(["sh", "-c", f"sleep 1; kill -CONT {sys.argv[1]}"])
calls = []
for _ in range(2000):
    start, sleeps = time.monotonic(), resource.getrusage(resource.RUSAGE_SELF).ru_nvcsw
    result = cpg.cpg_mcast_joined(handle, 2, vector, 1)
    calls.append((time.monotonic() - start, resource.getrusage(resource.RUSAGE_SELF).ru_nvcsw - sleeps, result))
seconds, sleeps, result = max(calls)
print(f"waits={seconds > 0.5} sleeps={sleeps} result={result}")
PYTHON
}
expect 'slowest call' "$(send)" 'waits=True sleeps=0 result=1'
