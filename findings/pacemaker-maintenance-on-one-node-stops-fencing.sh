#!/usr/bin/env bash
# Pacemaker 2.1.5 (Debian 12): maintenance mode on one node can keep another, lost node from being fenced.
#
# The scheduler fences only while it manages at least one resource. If all resources run on the node in maintenance,
# as when the only one is the fence device, a lost node stays unclean. `maintenance-mode` is off all the while, so
# check the nodes' `maintenance` attributes too before relying on fencing.
cd "$(dirname "$0")"
. ./pacemaker.sh

start_pacemaker
fencings() { # with node 1's maintenance attribute set to $1, after node 2 was lost
  cat >"$folder/cib.xml" <<XML
<cib validate-with="pacemaker-3.0" admin_epoch="0" epoch="1" num_updates="0" have-quorum="1"><configuration>
<crm_config/><nodes><node id="2" uname="node2"/><node id="1" uname="node1"><instance_attributes id="a">
<nvpair id="m" name="maintenance" value="$1"/></instance_attributes></node></nodes>
<resources><primitive id="bmc" class="stonith" type="fence_ipmilan"/></resources><constraints/></configuration><status>
<node_state id="2" uname="node2" in_ccm="false" crmd="offline" join="down" expected="member"/>
<node_state id="1" uname="node1" in_ccm="true" crmd="online" join="member" expected="member"><lrm id="1"><lrm_resources>
<lrm_resource id="bmc" class="stonith" type="fence_ipmilan"><lrm_rsc_op id="bmc_last_0" operation="start" call-id="1"
rc-code="0" op-status="0" interval="0" transition-magic="0:0;1:1:0:00000000-0000-0000-0000-000000000000"/></lrm_resource>
</lrm_resources></lrm></node_state></status></cib>
XML
  on 1 crm_simulate --xml-file "$folder/cib.xml" --run >"$folder/transition"
  grep -c 'Fence (reboot) node2' "$folder/transition" || true
}
expect 'fencings of node 2 without maintenance' "$(fencings false)" 1
expect 'with node 1 in maintenance' "$(fencings true)" 0
