#!/usr/bin/env bash
# libvirt 9.0.0 with QEMU 7.2 (Debian 12): a paused domain that was restored from a file is reported as migrating.
#
# The reason VIR_DOMAIN_PAUSED_MIGRATION is documented as "paused for offline migration". It stays until the domain is
# resumed, although no job is active, so it does not identify the destination of a migration.
cd "$(dirname "$0")"
. ./libvirt.sh

quietly start vm --paused
expect 'before saving' "$(state)" 'paused (user)'
quietly save vm "$folder/image"
quietly restore "$folder/image"
sleep 2
expect 'after restoring' "$(state)" 'paused (migrating)'
expect 'its job' "$(on 1 virsh -q domjobinfo vm | awk '/^Job type/ { print $3 }')" 'None'
