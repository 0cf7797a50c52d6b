#!/usr/bin/env bash
# Corosync 3.1.7 (Debian 12): a client that has left its process group keeps receiving the group's messages.
#
# cpg_leave(3) returns CS_OK and the client is removed from the view, but later messages are still delivered to it
# until it disconnects.
cd "$(dirname "$0")"
. ./hosts.sh

cat >"$folder/leave.py" <<'PYTHON'
import ctypes, subprocess, sys, time
cpg = ctypes.CDLL("libcpg.so.4")
DISPATCH_ALL = 2
class Name(ctypes.Structure):
    _fields_ = [("length", ctypes.c_uint32), ("value", ctypes.c_char * 128)]
class Iovec(ctypes.Structure):
    _fields_ = [("base", ctypes.c_char_p), ("length", ctypes.c_size_t)]
DELIVER = ctypes.CFUNCTYPE(None, ctypes.c_uint64, ctypes.c_void_p, ctypes.c_uint32, ctypes.c_uint32, ctypes.c_void_p, ctypes.c_size_t)
VIEW = ctypes.CFUNCTYPE(None, ctypes.c_uint64, *[ctypes.c_void_p, ctypes.c_void_p, ctypes.c_size_t, ctypes.c_void_p, ctypes.c_size_t, ctypes.c_void_p, ctypes.c_size_t])
heard = []
deliver = DELIVER(lambda handle, name, node, pid, data, size: heard.append(ctypes.string_at(data, size)))
view = VIEW(lambda *_: None)
callbacks = (ctypes.c_void_p * 2)(ctypes.cast(deliver, ctypes.c_void_p), ctypes.cast(view, ctypes.c_void_p))
def client(functions):
    handle = ctypes.c_uint64()
    assert cpg.cpg_initialize(ctypes.byref(handle), functions) == 1
    return handle
def retried(function, *arguments):
    for _ in range(100):  # CS_ERR_TRY_AGAIN is 6
        if (answer := function(*arguments)) != 6:
            break
        time.sleep(0.01)
    return answer
group = Name(1, b"g")
if sys.argv[1:] == ["send"]:
    sender = client((ctypes.c_void_p * 2)())
    assert retried(cpg.cpg_join, sender, ctypes.byref(group)) == 1
    message = Iovec(b"after the leave", 15)
    assert retried(cpg.cpg_mcast_joined, sender, 2, ctypes.byref(message), 1) == 1
    time.sleep(0.5)
    sys.exit()
leaver = client(callbacks)
assert retried(cpg.cpg_join, leaver, ctypes.byref(group)) == 1
assert retried(cpg.cpg_leave, leaver, ctypes.byref(group)) == 1
subprocess.run([sys.executable, __file__, "send"], check=True)
assert cpg.cpg_dispatch(leaver, DISPATCH_ALL) == 1
print(heard)
PYTHON
host 1
join_hosts 1
printf 'totem {\n version: 2\n cluster_name: finding\n transport: udpu\n}\nnodelist {\n node {\n  ring0_addr: 192.0.2.1\n  nodeid: 1\n }\n}\nsystem {\n sched_rr: no\n}\n' \
  >"$folder/corosync.conf"
corosync_on 1
wait_for 20 on 1 corosync-cpgtool
expect 'heard after cpg_leave' "$(on 1 timeout 20 python3 "$folder/leave.py")" \
  "[b'after the leave']"
