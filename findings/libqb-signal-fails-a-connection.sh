#!/usr/bin/env bash
# libqb 2.0.6 and Corosync 3.1.7 (Debian 12): `cpg_initialize` fails if a signal handler runs while it waits for the
# daemon, even with SA_RESTART. It returns CS_ERR_TRY_AGAIN (6).
#
# pacemakerd 2.1.5 makes one such call, without a retry, to decide whether it may respawn a child. If a second child
# exits at that moment, it logs "Not respawning ... until cluster returns", although Corosync has never been away.
cd "$(dirname "$0")"
. ./hosts.sh

host 1
join_hosts 1
write_conf 1
corosync_on 1
wait_for 20 on 1 corosync-cpgtool

connect() { # connect SECONDS: with a daemon that is busy for a second, and a child that exits after SECONDS
  on 1 python3 - "${daemons[0]}" "$1" <<'PYTHON'
import ctypes, os, signal, subprocess, sys

signal.signal(signal.SIGCHLD, lambda *_: None)
signal.siginterrupt(signal.SIGCHLD, False)
cpg = ctypes.CDLL("libcpg.so.4")
os.kill(int(sys.argv[1]), signal.SIGSTOP)
subprocess.Popen(["sh", "-c", f"sleep 1; kill -CONT {sys.argv[1]}; sleep 1"])
subprocess.Popen(["sleep", sys.argv[2]])
print(cpg.cpg_initialize(ctypes.byref(ctypes.c_uint64()), None))
PYTHON
}
expect 'result without a signal' "$(connect 3)" 1
expect 'result with SIGCHLD' "$(connect 0.5)" 6
