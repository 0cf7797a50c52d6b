"""The campaigns and their budgets."""

from functools import partial
from typing import Final

from tests.campaigns import ais, fencing, ring, store
from tests.campaigns.runner import Campaign
from tests.simulation.model_cluster import ModelCluster
from unisono.testing import Cluster

RECOVERIES: Final = ("TOKEN_LOST", "CONSENSUS_TIMEOUT", "RECOVERY_STARTED", "MESSAGE_RETRANSMITTED")
DATA_PATHS: Final = ("TOKEN_LOADED", "WINDOW_REDUCED")
RELOADS: Final = ("RELOAD_ORDERED", "RELOAD_DROPPED", "Reconfigured")
SPLITS: Final = ("entitled", "removals", "reloads", "device votes", "accused", "gather")
RARE_PATHS: Final = ("received_snapshots", "refusals", "new_clusters", "unsurvivable")
PROMISES: Final = ("logouts", "refusals", "numbers", "jobs", "ticks")
ENCOUNTERS: Final = ("crossings", "ACCESS", "survived")

CAMPAIGNS: Final = (
    Campaign("totem", "ring", 6.5, ring.faults, (*RECOVERIES, *DATA_PATHS), 50),
    Campaign("reloads", "ring", 0.5, partial(ring.faults, profile="reloads"), RELOADS, 40),
    Campaign("hung-disks", "ring", 0.25, ring.hung_disks),
    Campaign("knet", "ring", 3, ring.knet, ("TOKEN_LOADED",), 50),
    Campaign("congestion", "ring", 0.25, ring.congestion, ("MESSAGE_SLICED",), 30),
    Campaign("cargo", "ring", 0.25, ring.cargo, ("TOKEN_LOADED",), 10),
    Campaign("links", "ring", 0.25, ring.links),
    Campaign("key-rotation", "ring", 0.25, ring.key_rotation),
    Campaign("quorum", "ring", 1.5, ring.quorum),
    Campaign("quorum-walks", "ring", 0.25, ring.quorum_walk),
    Campaign("gray", "ring", 2, partial(ring.faults, profile="gray")),
    Campaign("gray-matrix", "ring", 2.5, ring.gray_cell),
    Campaign("cuts", "ring", 1.5, ring.cuts),
    Campaign("splits", "ring", 3, ring.splits, SPLITS, 300),
    Campaign("replication", "store", 4, store.replication, RARE_PATHS, 500),
    Campaign("slow-members", "store", 1, store.slow_members, ("lines", "disks"), 40),
    Campaign("intruders", "store", 0.25, store.intruders, ("refusals", "recovery"), 16),
    Campaign("replication-ring", "store", 1.5, store.full_stack, ("responses",)),
    Campaign("objects", "store", 2, store.objects, ("calls", "committed", "aborted"), 50),
    Campaign("sealed-objects", "store", 0.75, store.sealed_objects, ("calls",), 6, rate=30),
    Campaign("survival", "store", 0.75, store.survival, ("writes",), 6, rate=100),
    Campaign("full-disks", "store", 0.5, store.full_disks, ("filled", "crashed"), 10),
    Campaign("kv-example", "store", 0.25, store.kv_example),
    Campaign("leases", "store", 0.25, store.leases, ("grants",)),
    Campaign("keys", "store", 0.25, store.keys),
    Campaign("deletion", "store", 0.5, store.deletion, ("deletions",), rate=5),
    Campaign("batching", "store", 0.25, store.batching),
    Campaign("key-expiry", "store", 0.75, store.key_expiry),
    Campaign("remote", "store", 1.75, store.remote, ("calls",), 5),
    Campaign("remote-locks", "store", 0.5, store.remote_locks),
    Campaign("recipes", "store", 1, store.recipes, PROMISES, 1, rate=3),
    Campaign("remote-fuzz", "store", 0.5, store.remote_fuzz),
    Campaign("ais-faults", "ais", 2, partial(ais.faults, ModelCluster), ("count",), 10),
    Campaign("ais-faults-ring", "ais", 1, partial(ais.faults, Cluster), ("count",), 10),
    Campaign("ais-hostile", "ais", 2, partial(ais.hostile, ModelCluster), ENCOUNTERS, 80),
    Campaign("ais-hostile-ring", "ais", 0.75, partial(ais.hostile, Cluster), ("ACCESS",), 10),
    Campaign("ais-recovery", "ais", 0.5, ais.recovery),
    Campaign("ais-requests", "ais", 0.75, ais.requests),
    Campaign("ais-fuzz", "ais", 0.75, ais.fuzz),
    Campaign("sealed-group", "ais", 0.25, ais.sealed_group),
    Campaign(
        "fencing-faults",
        "fencing",
        4.5,
        partial(fencing.faults, ModelCluster),
        ("answers",),
        rate=1,
    ),
    Campaign(
        "fencing-faults-ring", "fencing", 2, partial(fencing.faults, Cluster), ("answers",), rate=1
    ),
    Campaign("fencing-hangs", "fencing", 1, fencing.hangs),
    Campaign("fencing-histories", "fencing", 0.5, fencing.histories, ("off",)),
)
