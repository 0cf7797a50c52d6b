#!/bin/bash
# usage: boot.sh LAB PROGRAMS
# Prepare a host that has just been switched on. PROGRAMS is a directory to lay over /usr/sbin.
set -e
ln -s "$1" /run/lab
mount -t overlay lab -o "lowerdir=$2:/usr/sbin" /usr/sbin
ln -sf /usr/sbin/LSBDummy /etc/init.d/LSBDummy

# A private /dev, in which syslog(3) finds journal.py.
mkdir -p /run/dev/shm
cp -a /dev/{null,zero,full,random,urandom,fd,stdin,stdout,stderr} /run/dev
ln -s /run/log /run/dev/log
mount --bind /run/dev /dev
mount -t tmpfs lab /dev/shm

mkdir -p /run/{crm,lock,resource-agents} /var/log/pacemaker
mkdir -p /var/lib/pacemaker/{blackbox,cib,cores,pengine}
chown -R hacluster:haclient /run/crm /var/log/pacemaker /var/lib/pacemaker
: >/etc/resolv.conf

nft 'flush ruleset
table ip cts {
  set blocked { type ipv4_addr; }
  chain input { type filter hook input priority 0; ip saddr @blocked drop; }
}'
