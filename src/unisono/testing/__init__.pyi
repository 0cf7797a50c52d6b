"""The public names. `lazy_loader` reads this file, and imports each on first use."""

from .cluster import Cluster as Cluster
from .cluster import PropertyBroken as PropertyBroken
from .loop import Deadlock as Deadlock
from .process import Process as Process
from .store import Store as Store
