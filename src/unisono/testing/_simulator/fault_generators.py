"""The registry of all fault generators."""

from typing import Final

from unisono.testing._simulator.attacks import ATTACKS
from unisono.testing._simulator.fault import FaultGenerator
from unisono.testing._simulator.gray.generators import GRAY_FAULTS
from unisono.testing._simulator.knet_faults import KNET_FAULTS
from unisono.testing._simulator.network_faults import NETWORK_FAULTS
from unisono.testing._simulator.process_faults import BYZANTINE_FAULTS, PROCESS_FAULTS

GENERATORS: Final[dict[str, FaultGenerator]] = {
    **NETWORK_FAULTS,
    **PROCESS_FAULTS,
    **BYZANTINE_FAULTS,
    **ATTACKS,
    **KNET_FAULTS,
    **GRAY_FAULTS,
}
"""The fault generators, keyed by the names used in fault profiles."""
