"""The public names. `lazy_loader` reads this file, and imports each on first use."""

from .events import Synced as Synced
from .events import Waiting as Waiting
from .replica import Replica as Replica
from .replica import replicate as replicate
from .user_state import State as State
