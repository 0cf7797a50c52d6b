"""Resource limits of fencing."""

from typing import Final

from unisono._base.limits import KIB, MIB, NODES_MAX

# -- fencing (ours) ------------------------------------------------------------------------------
FENCING_SECTIONS_DEEP_MAX: Final = 16
"""Sections of fence_virt.conf within each other; three are needed."""
FENCING_KEYS_MAX: Final = 1_024
"""Keys of single machines: a request is tried with each of them."""
FENCING_REQUESTS_MAX: Final = 4_096
"""Most requests that a configuration may have served at once."""
FENCING_SOURCES_MAX: Final = 4_096
"""Agents whose pace is remembered; who was heard longest ago is forgotten."""
FENCING_SPARE_HASHES: Final = 2_000
"""Signatures that are checked in a second for sources that have used up their share: 3 % of a
processor. Somebody may forge the address of an agent, which still has to be served."""
FENCING_SWITCHINGS_REMEMBERED_MAX: Final = 100_000
"""Served requests that switched a machine: 10 MB; the oldest is forgotten."""
FENCING_QUESTIONS_REMEMBERED_MAX: Final = 50_000
"""The same of those that asked only; a repeated one does no harm."""
FENCING_CHALLENGES_MAX: Final = 8_192
"""Own challenges that are remembered, so that none of them is answered."""
FENCING_REPEATED_SECONDS: Final = 5
"""So long after an answer its request may still come again: from another network interface."""
FENCING_ADDRESSES_MAX: Final = 16
"""Of one agent, at which it is called back one after the other until it answers."""
FENCING_CONNECT_SECONDS_MAX: Final = 5
"""For the connection back to an agent."""
FENCING_HANDSHAKE_SECONDS_MAX: Final = 5
"""From the connection to the proof of the key, whatever the agent does meanwhile."""
FENCING_SLOW_SECONDS: Final = 1
"""An agent that takes longer to prove its key makes space for others when there is none."""
FENCING_SEND_SECONDS_MAX: Final = 5
"""For an agent to take the answer."""
FENCING_AGE_SECONDS_MAX: Final = 15
"""A request that is older is not carried out any more: its agent has begun anew or given up."""
FENCING_ANSWERING_SECONDS_MAX: Final = 120
"""From a request to its result: a hypervisor that hangs would keep the connection for ever."""
FENCING_OFF_SECONDS_MAX: Final = 15
"""For a machine to be off, or on, after its hypervisor was told so."""
FENCING_ANSWER_SECONDS_MAX: Final = 5
"""For a hypervisor to list its machines; later it counts as not answering."""
FENCING_SWITCHINGS_MAX: Final = 64
"""Machines of one hypervisor that are being switched at once; others wait."""
FENCING_SERIAL_GAP_SECONDS_MAX: Final = 1
"""Between two bytes of one request on a serial port; what came before is dropped."""
FENCING_MACHINES_MAX: Final = 16_384
"""Machines that one daemon knows; a hypervisor with more of them is refused."""

# -- fencing in a cluster of hosts (ours) --------------------------------------------------------
FENCING_HOSTS_MAX: Final = NODES_MAX
"""Hosts that are remembered; beyond it one that can run nothing is forgotten."""
FENCING_HOST_MACHINES_MAX: Final = 2_048
"""Machines of one host: its list has to fit into one message."""
FENCING_REQUESTS_REMEMBERED_MAX: Final = 1_024
"""Requests of which the hosts know who answers: those of some minutes, retransmissions included."""
FENCING_QUESTIONS_MAX: Final = 1_024
"""Questions of other hosts that may still become orders; the oldest are forgotten."""
FENCING_SOURCE_SECONDS_MAX: Final = 10
"""For a program that says whether a host was fenced."""
FENCING_SOURCE_BYTES_MAX: Final = MIB
"""What it may print: Pacemaker keeps 500 fencings."""
FENCING_CONFIRMATION_SECONDS_MAX: Final = 15
"""From an administrator's connection to the answer."""
FENCING_CONFIRMATION_BYTES_MAX: Final = 4 * KIB
