#!/usr/bin/env bash
# Corosync 3.1.7 (Debian 12): `knet_compression_model: none` is an error, although it is the default.
cd "$(dirname "$0")"
. ./hosts.sh

host 1
join_hosts 1
write_conf 1
sed -i 's/udpu/knet/' "$folder/corosync.conf"
corosync_on 1
wait_for 60 on 1 corosync-cmapctl -g runtime.members.1.status
model=$(on 1 corosync-cmapctl -g runtime.config.totem.knet_compression_model | sed 's/.* = //')
expect 'the model in use' "$model" none
on 1 sed -i "s/transport: knet/knet_compression_model: $model/" /etc/corosync/corosync.conf
expect 'the check of a file that names it' "$(on 1 corosync -t 2>&1 | grep -o 'Invalid compression model')" \
  'Invalid compression model'
