"""The registry of all fault generators."""

from typing import Final

from tests.simulation.attacks import ATTACKS
from tests.simulation.fault import FaultGenerator
from tests.simulation.gray.generators import GRAY_FAULTS
from tests.simulation.knet_faults import KNET_FAULTS
from tests.simulation.network_faults import NETWORK_FAULTS
from tests.simulation.process_faults import BYZANTINE_FAULTS, PROCESS_FAULTS

GENERATORS: Final[dict[str, FaultGenerator]] = {
    **NETWORK_FAULTS,
    **PROCESS_FAULTS,
    **BYZANTINE_FAULTS,
    **ATTACKS,
    **KNET_FAULTS,
    **GRAY_FAULTS,
}
"""The fault generators, keyed by the names used in fault profiles."""
