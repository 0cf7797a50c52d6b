#!/usr/bin/env bash
# libsam 3.1.7 (Debian 12): with SAM_RECOVERY_POLICY_QUORUM_RESTART, a process can keep running without quorum.
#
# According to sam_initialize(3), the process is restarted when quorum is lost. If it handles the warning signal and
# keeps sending health checks, it is neither killed nor restarted. Requires gcc and libc6-dev.
cd "$(dirname "$0")"
. ./hosts.sh

(cd "$folder/debs" && apt-get -qq download libsam4=3.1.7-1+deb12u2 libsam-dev=3.1.7-1+deb12u2 \
  libcorosync-common-dev=3.1.7-1+deb12u2)
for deb in "$folder"/debs/lib{sam4,sam-dev,corosync-common-dev}_*.deb; do dpkg -x "$deb" "$folder/root"; done
cat >"$folder/program.c" <<'C'
#include <corosync/sam.h>
#include <signal.h>
#include <stdio.h>
#include <unistd.h>

static void warned(int number)
{
	(void)number;
	write(STDOUT_FILENO, "warned\n", 7);
}

int main(void)
{
	unsigned instance;

	if (sam_initialize(1000, SAM_RECOVERY_POLICY_QUORUM_RESTART) != CS_OK || sam_register(&instance) != CS_OK)
		return 1;
	signal(SIGTERM, warned);
	printf("instance %u\n", instance);
	fflush(stdout);
	sam_start();
	for (int i = 0; i < 300; i++) {
		sam_hc_send();
		usleep(200000);
	}
	return 0;
}
C
gcc -w -I "$folder/root/usr/include" -o "$folder/program" "$folder/program.c" -L "$LD_LIBRARY_PATH" -lsam

for n in 1 2; do host $n; done
join_hosts 2
write_conf 2
for n in 1 2; do corosync_on $n; done
is_quorate() { [ "$(on 1 corosync-quorumtool -s 2>/dev/null | sed -n 's/^Quorate: *//p')" = "$1" ]; }
wait_for 60 is_quorate Yes
enter 1 "$folder/program" >"$folder/printed" &
daemons+=($!)
wait_for 20 grep -q instance "$folder/printed"
on 1 ip link set to2 down
wait_for 60 is_quorate No
sleep 15 # health reports are due every second
expect 'without quorum for 15 s' "$(tr '\n' ' ' <"$folder/printed")" 'instance 1 warned '
expect 'processes' "$(pgrep -c -f "^$folder/program")" 2
pkill -KILL -f "^$folder/program"
