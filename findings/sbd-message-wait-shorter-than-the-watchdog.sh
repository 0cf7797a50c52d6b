#!/usr/bin/env bash
# sbd 1.5.2 (Debian 12): after `sbd -1 30 create`, a node is considered fenced 20 seconds too early.
#
# For slow storage, sbd(8) recommends a longer watchdog timeout (-1) and a message wait (-4) of twice that, so that a
# node that cannot read the disk has been reset in time. Without -4, the wait silently stays at 10 s. Fencing is
# reported as complete and services start elsewhere while the old node may write for another 20 s. Always pass both
# options. This script uses a file as the device, with a small library that fakes its sector size. Requires gcc and
# libc6-dev.
cd "$(dirname "$0")"
packages=(sbd=1.5.2-1 libcib27=2.1.5-1+deb12u1 libcrmcluster29=2.1.5-1+deb12u1 libcrmcommon34=2.1.5-1+deb12u1
  libcrmservice28=2.1.5-1+deb12u1 libpe-rules26=2.1.5-1+deb12u1 libpe-status28=2.1.5-1+deb12u1 libstonithd26=2.1.5-1+deb12u1
  libcmap4=3.1.7-1+deb12u2 libcorosync-common4=3.1.7-1+deb12u2 libcpg4=3.1.7-1+deb12u2 libquorum5=3.1.7-1+deb12u2
  libvotequorum8=3.1.7-1+deb12u2 libqb100=2.0.6-2 libaio1 libdbus-1-3 libglib2.0-0 libicu72 libltdl7 libpils2 libxml2 libxslt1.1)
. ./hosts.sh
export LD_LIBRARY_PATH=$LD_LIBRARY_PATH:$folder/root/lib/$(uname -m)-linux-gnu:$folder/root/usr/lib # libdbus, libpils

cat >"$folder/sectors.c" <<'C'
#include <linux/fs.h>
#include <stdarg.h>
#include <sys/syscall.h>
#include <unistd.h>

int ioctl(int file, unsigned long request, ...)
{
	va_list rest;
	void *argument;

	va_start(rest, request);
	argument = va_arg(rest, void *);
	va_end(rest);
	if (request != BLKSSZGET)
		return syscall(SYS_ioctl, file, request, argument);
	*(int *)argument = 512;
	return 0;
}
C
gcc -shared -fPIC -o "$folder/sectors.so" "$folder/sectors.c"
truncate -s 4M "$folder/disk"
host 1 # isolated from the system log
disk() { on 1 env LD_PRELOAD="$folder/sectors.so" sbd -R -d "$folder/disk" "$@"; }
timeouts() { # timeouts [OPTION...]: print the watchdog timeout and message wait that `create` writes
  disk "$@" create >/dev/null 2>&1
  disk dump | sed -n 's/^Timeout (\(watchdog\|msgwait\)) *: //p' | xargs
}
expect 'watchdog and message wait' "$(timeouts)" '5 10'
expect 'with -1 30 -4 60' "$(timeouts -1 30 -4 60)" '30 60'
expect 'with -1 30' "$(timeouts -1 30)" '30 10'

disk allocate node2 >/dev/null 2>&1
fence() { # no node reads the message; only the elapsed time matters
  local begin=$SECONDS status=0
  disk message node2 reset 2>/dev/null || status=$?
  echo "status $status $([ $((SECONDS - begin)) -lt 30 ] && echo before || echo after) the watchdog's 30 s"
}
expect 'a request to reset a node' "$(fence)" "status 0 before the watchdog's 30 s"
