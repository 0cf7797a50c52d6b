#!/usr/bin/env bash
# fence_xvm 4.12.1 (Debian 12): a VM name on standard input is silently truncated at the first space.
#
# libvirt allows spaces in names, and they work on the command line. Cluster managers pass options on standard input,
# however. If both `web` and `web old` exist, a request to fence `web old` powers off `web` and reports success.
cd "$(dirname "$0")"
packages=(fence-virt=4.12.1-1 libnss3=2:3.87.1-1+deb12u4 libnspr4=2:4.35-1)
. ./hosts.sh

name() { sed -n 's/^ *args->domain = //p'; } # extract the target VM from the debug output
expect 'on the command line' "$(fence_xvm -d -o validate-all -n 'web old' | name)" 'web old'
expect 'on standard input' "$(printf 'debug=1\naction=validate-all\nplug=web old\n' | fence_xvm | name)" 'web'
