#!/usr/bin/env bash
# Pacemaker 2.1.5 (Debian 12): a rule for the hours 22-6 never matches, and crm_verify does not report it.
#
# According to "Pacemaker Explained", each date_spec field is a number or a range. A range that wraps around, such as
# hours 22-6, weekdays 6-1 or months 11-2, is accepted without a warning but never matches, so a resource that should
# stop at night keeps running. Use two expressions, 22-23 and 0-6, with boolean-op="or".
cd "$(dirname "$0")"
packages=(pacemaker-cli-utils=2.1.5-1+deb12u1 pacemaker-common=2.1.5-1+deb12u1 libcib27=2.1.5-1+deb12u1
  libcrmcommon34=2.1.5-1+deb12u1 libcrmservice28=2.1.5-1+deb12u1 liblrmd28=2.1.5-1+deb12u1 libpacemaker1=2.1.5-1+deb12u1
  libpe-rules26=2.1.5-1+deb12u1 libpe-status28=2.1.5-1+deb12u1 libstonithd26=2.1.5-1+deb12u1 libqb100=2.0.6-2
  libdbus-1-3 libglib2.0-0 libicu72 libltdl7 libpils2 libxml2 libxslt1.1)
. ./hosts.sh
export LD_LIBRARY_PATH=$LD_LIBRARY_PATH:$folder/root/lib/$(uname -m)-linux-gnu:$folder/root/usr/lib # libdbus, libpils
export PCMK_schema_directory=$folder/root/usr/share/pacemaker CIB_shadow_dir=$folder

write_cib() { # write_cib FIELDS: one node, and a resource that must not run while a date_spec with these fields holds
  cat >"$folder/cib.xml" <<XML
<cib validate-with="pacemaker-3.9" crm_feature_set="3.16.1" admin_epoch="0" epoch="1" num_updates="0" have-quorum="1">
 <configuration>
  <crm_config><cluster_property_set id="options">
   <nvpair id="fencing" name="stonith-enabled" value="false"/>
  </cluster_property_set></crm_config>
  <nodes><node id="1" uname="host1"/></nodes>
  <resources><primitive id="batch" class="ocf" provider="pacemaker" type="Dummy"/></resources>
  <constraints><rsc_location id="rest" rsc="batch"><rule id="when" score="-INFINITY">
   <date_expression id="times" operation="date_spec"><date_spec id="fields" $1/></date_expression>
  </rule></rsc_location></constraints>
 </configuration>
 <status><node_state id="1" uname="host1" in_ccm="true" crmd="online" join="member" expected="member"/></status>
</cib>
XML
}
decision() { # decision FIELDS TIME: print the scheduler's decision at TIME
  write_cib "$1"
  crm_simulate --run --xml-file "$folder/cib.xml" --set-datetime "$2" >"$folder/plan"
  grep -q '^Transition Summary' "$folder/plan" && { grep -q '\* Start *batch' "$folder/plan" && echo runs || echo rests; }
}
expect 'hours 9-16, at 12:30' "$(decision 'hours="9-16"' 2026-12-23T12:30:00)" rests
expect 'hours 9-16, at 23:30' "$(decision 'hours="9-16"' 2026-12-23T23:30:00)" runs
for time in 2026-12-23T12:30:00 2026-12-23T23:30:00 2026-12-24T02:30:00; do
  expect "hours 22-6, at $time" "$(decision 'hours="22-6"' $time)" runs
done
expect 'what crm_verify says' "$(crm_verify --verbose --xml-file "$folder/cib.xml" 2>&1 && echo valid)" valid
