# Helpers sourced by the scripts about a running Pacemaker. Adds it to the packages of hosts.sh.
. ./hosts.sh

(cd "$folder/debs" && apt-get -qq download pacemaker{,-cli-utils,-common}=2.1.5-1+deb12u1 \
  lib{cib27,crmcluster29,crmcommon34,crmservice28,lrmd28,pacemaker1,pe-rules26,pe-status28,stonithd26}=2.1.5-1+deb12u1 \
  libdbus-1-3 libglib2.0-0 libicu72 libltdl7 libpils2 libxml2 libxslt1.1)
for deb in "$folder"/debs/*.deb; do dpkg -x "$deb" "$folder/root"; done
export LD_LIBRARY_PATH=$LD_LIBRARY_PATH:$folder/root/lib/$(uname -m)-linux-gnu:$folder/root/usr/lib # libdbus, libpils

start_pacemaker() { # on one host; Pacemaker expects its programs, user and files at fixed paths
  host 1
  { grep -v ^hacluster: /etc/passwd; echo hacluster:x:990:990::/:/bin/false; } >"$folder/passwd"
  { grep -v ^haclient: /etc/group; echo haclient:x:990:; } >"$folder/group"
  on 1 sh -ec "
    mount --bind $folder/passwd /etc/passwd
    mount --bind $folder/group /etc/group
    mount -t overlay overlay -o lowerdir=$folder/root/usr:/usr /usr
    mount -t tmpfs none /var/lib
    mount -t tmpfs none /var/log
    mkdir -p /run/crm /run/lock /var/lib/corosync /var/log/pacemaker
    mkdir -p /var/lib/pacemaker/blackbox /var/lib/pacemaker/cib /var/lib/pacemaker/cores /var/lib/pacemaker/pengine
    chown -R 990:990 /run/crm /var/lib/pacemaker /var/log/pacemaker"
  join_hosts 1
  write_conf 1
  corosync_on 1
  wait_for 20 on 1 corosync-cfgtool -s
  enter 1 pacemakerd -f >"$folder/pacemaker" 2>&1 &
  daemons+=($!)
}
