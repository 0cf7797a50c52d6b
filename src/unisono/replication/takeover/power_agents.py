"""Which fence agents are known to cut a host's power, and with which parameters.

Others also report a host as off while it runs on, cut off from its storage or its network. Their
metadata does not always show that: fence_aws_vpc_net offers a reboot like any power switch. So an
agent counts only if it is listed here, or if the administrator says that it cuts the power.

The lists follow the agents' sources in ClusterLabs/fence-agents. They leave out those that call a
suspended VM off, such as fence_virsh, or depend on a server that may, such as fence_xvm.
"""

from collections.abc import Mapping
from typing import Final

STATEMENT: Final = "cuts_power"
"""The key in the agents file, and the meta attribute in the CIB, for the administrator's word."""
TRUE: Final = ("true", "on", "yes", "y", "1")
FENCING_ACTIONS: Final = ("off", "reboot")
_CONTROLLERS: Final = """
    alom amt amt_ws bladecenter cisco_ucs drac drac5 hds_cb hpblade ibmblade ibmz idrac ilo ilo2
    ilo3 ilo3_ssh ilo4 ilo4_ssh ilo5 ilo5_ssh ilo_moonshot ilo_mp ilo_ssh imm intelmodular ipmilan
    ipmilanplus lpar redfish rsa rsb
"""
_POWER_SWITCHES: Final = """
    apc apc_snmp cdu cyberpower_ssh eaton_snmp eaton_ssh emerson eps epsr2 ipdu netio raritan
    raritan_px3 tripplite_snmp wti
"""
_PLATFORMS: Final = "aws azure_arm gce ibm_powervs ibm_vpc openstack pve xenapi"
POWER_AGENTS: Final = frozenset(
    f"fence_{name}" for name in f"{_CONTROLLERS} {_POWER_SWITCHES} {_PLATFORMS}".split()
)
RESET_AGENTS: Final = frozenset(("fence_kdump", "fence_sbd", "fence_watchdog"))
"""Their success shows that the host's kernel has stopped, but their `status` shows nothing."""
_UNSAFE_PARAMETERS: Final = (
    "missing_as_off",  # a misspelt plug counts as off
    "network_fencing",  # fence_azure_arm isolates the host, even if the value is "false"
    "baremetalsolution",  # fence_gce does not read the state
    "earlyexit",  # fence_gce does not wait for the reset
)
_ACTION_PARAMETERS: Final = ("action", "pcmk_off_action", "pcmk_reboot_action")
PARAMETERS: Final = (*_UNSAFE_PARAMETERS, *_ACTION_PARAMETERS)
"""The parameters that matter. Agents accept a hyphen in place of each underscore."""


def explain_doubt(agent: str, parameters: Mapping[str, str], known: frozenset[str]) -> str:
    """Return what is not known to cut the power, or "" if a `known` agent does so like this."""
    if parameters.get(STATEMENT, "").lower() in TRUE:
        return ""
    if agent not in known or STATEMENT in parameters:
        return agent
    for name, value in parameters.items():
        key = name.replace("-", "_")
        if key in _UNSAFE_PARAMETERS or (
            key in _ACTION_PARAMETERS and value not in FENCING_ACTIONS
        ):
            return f"{agent} with {name}"
    return ""
