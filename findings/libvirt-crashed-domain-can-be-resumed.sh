#!/usr/bin/env bash
# libvirt 9.0.0 with QEMU 7.2 (Debian 12): a domain in the state "crashed" can continue to run.
#
# With on_crash=preserve, the QEMU process stays after the guest has reported a panic through its pvpanic device.
# `virsh resume`, which is documented for suspended domains, lets it carry on with its old memory.
cd "$(dirname "$0")"
. ./libvirt.sh

is_crashed() { [ "$(state)" = 'crashed (panicked)' ]; }
quietly start vm
process=$(on 1 cat /run/libvirt/qemu/vm.pid)
quietly qemu-monitor-command vm --hmp 'o /b 0x505 1' # what the guest's pvpanic driver does
wait_for 30 is_crashed
quietly resume vm
expect 'after virsh resume' "$(on 1 virsh -q domstate vm)" 'running'
expect 'its process' "$(on 1 cat /run/libvirt/qemu/vm.pid)" "$process"
