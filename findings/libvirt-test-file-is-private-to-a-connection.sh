#!/usr/bin/env bash
# libvirt 9.0.0 (Debian 12): the test driver shares its domains between connections only for test:///default.
#
# With test:///FILE, each connection loads a copy of its own, even inside one libvirtd. A program with several
# connections therefore sees a domain running that it has just destroyed.
cd "$(dirname "$0")"
. ./libvirt.sh

cat >"$folder/node.xml" <<END
<node><domain type='test'><name>test</name><memory>8192</memory><os><type>hvm</type></os></domain></node>
END

# Print the state that a second connection reports, while the one that destroyed the domain is still open.
state_after_destroy() {
  rm -f "$folder/first.log"
  {
    echo 'destroy test'
    wait_for 30 grep -q destroyed "$folder/first.log" >&2
    on 1 virsh -q -c "$1" domstate test >"$folder/second.log" </dev/null
  } | on 1 virsh -c "$1" >"$folder/first.log"
  cat "$folder/second.log"
}

expect 'test:///default' "$(state_after_destroy test+unix:///default)" 'shut off'
expect 'test:///FILE' "$(state_after_destroy "test+unix://$folder/node.xml")" 'running'
