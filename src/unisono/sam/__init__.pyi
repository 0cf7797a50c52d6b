"""The public names. `lazy_loader` reads this file, and imports each on first use."""

from .machine import Outcome as Outcome
from .machine import Reason as Reason
from .supervisor import Supervisor as Supervisor
from .worker import Worker as Worker
from .worker import attach as attach
