"""The campaigns and their shares of the time."""

from functools import partial
from typing import Any, Final

from tests.campaigns import adapters, ais, daemons, fencing, ring, store, under_pytest
from tests.campaigns.runner import Campaign
from tests.interop.conftest import TOOLS as LAB_TOOLS
from tests.interop.fencing.chaos.agents import FENCE_XVM
from tests.interop.fencing.libvirt_host import TOOLS as LIBVIRT_TOOLS
from tests.simulation.model_cluster import ModelCluster
from tests.store.integration import divergences
from tests.store.state import test_turns
from tests.system.listeners import fuzz as sockets
from unisono.testing import Cluster

RECOVERIES: Final = ("TOKEN_LOST", "CONSENSUS_TIMEOUT", "RECOVERY_STARTED", "MESSAGE_RETRANSMITTED")
DATA_PATHS: Final = ("TOKEN_LOADED", "WINDOW_REDUCED")
TURNS: Final = ("TOKEN_KEPT_MOVING", "TOKEN_LENT", "TOKEN_RECALLED", "LOAN_LOST")
RELOADS: Final = ("RELOAD_ORDERED", "RELOAD_DROPPED", "Reconfigured")
SPLITS: Final = ("entitled", "removals", "reloads", "device votes", "accused", "gather")
RARE_PATHS: Final = ("received_snapshots", "refusals", "new_clusters", "unsurvivable")
LEASED_READS: Final = ("requests_under_lease", "eager_reads")
PROMISES: Final = ("logouts", "refusals", "numbers", "jobs", "ticks")
BANKING: Final = ("transfers", "statements", "audits", "revisions", "declined", "lend", "numbers")
ENCOUNTERS: Final = ("crossings", "ACCESS", "survived")
LAB: Final = ("root", *LAB_TOOLS)


def _ring_faults(name: str, minutes: float, *rest: Any, **choices: str) -> Campaign:
    run, shrink = partial(ring.faults, **choices), partial(ring.shrink_faults, **choices)
    return Campaign(name, "ring", minutes, run, *rest, shrink=shrink)


def _test_with_daemons(name: str, run_seconds: float, test: str) -> Campaign:
    run = partial(under_pytest.fuzzed_test, test)
    return Campaign(name, "daemons", 1, run, needs=LAB, run_seconds=run_seconds)


CAMPAIGNS: Final = (
    _ring_faults("totem", 6.5, (*RECOVERIES, *DATA_PATHS, *TURNS), 50),
    _ring_faults("reloads", 0.5, RELOADS, 40, profile="reloads"),
    Campaign("hung-disks", "ring", 0.25, ring.hung_disks),
    Campaign("knet", "ring", 3, ring.knet, ("TOKEN_LOADED",), 50, shrink=ring.shrink_knet),
    Campaign("congestion", "ring", 0.25, ring.congestion, ("MESSAGE_SLICED", "TOKEN_LENT"), 30),
    Campaign("cargo", "ring", 0.25, ring.cargo, ("TOKEN_LOADED",), 10),
    Campaign("loans", "ring", 0.5, ring.turns, TURNS, 30),
    Campaign("links", "ring", 0.25, ring.links),
    Campaign("key-rotation", "ring", 0.25, ring.key_rotation),
    Campaign("quorum", "ring", 1.5, ring.quorum, ("TOKEN_LENT",), 100),
    Campaign("quorum-walks", "ring", 0.25, ring.quorum_walk),
    _ring_faults("gray", 2, profile="gray"),
    Campaign("gray-matrix", "ring", 2.5, ring.gray_cell),
    Campaign("incidents", "ring", 0.75, ring.incidents, ("inherited",)),
    Campaign("rolling-incidents", "ring", 0.5, ring.rolling_incidents, ("kill", "stop")),
    Campaign("device-info", "ring", 0.1, ring.device_info),
    Campaign("overlaps", "ring", 0.5, ring.overlaps, ("TOKEN_LENT",), 30),
    Campaign("cuts", "ring", 1.5, ring.cuts),
    Campaign("splits", "ring", 3, ring.splits, SPLITS, 300),
    Campaign(
        "administration",
        "ring",
        1,
        ring.administration,
        ("vetoed", "converged", "refused"),
        200,
        shrink=ring.shrink_administration,
    ),
    Campaign(
        "replication",
        "store",
        4,
        store.replication,
        RARE_PATHS,
        500,
        shrink=store.shrink_replication,
    ),
    Campaign("pair", "store", 0.75, store.pair, ("responses",)),
    Campaign("read-leases", "store", 1.5, store.read_leases, LEASED_READS, 20),
    Campaign("leased-pair", "store", 0.5, store.leased_pair, LEASED_READS, 20),
    Campaign("slow-members", "store", 1, store.slow_members, ("lines", "disks"), 40),
    Campaign("intruders", "store", 0.25, store.intruders, ("refusals", "recovery"), 16),
    Campaign("replication-ring", "store", 1.5, store.full_stack, ("responses", "loans"), 20),
    Campaign("objects", "store", 2, store.objects, ("calls", "committed", "aborted"), 50),
    Campaign("sealed-objects", "store", 0.75, store.sealed_objects, ("calls",), 6, rate=30),
    Campaign("survival", "store", 0.75, store.survival, ("writes",), 6, rate=100),
    Campaign("full-disks", "store", 0.5, store.full_disks, ("filled", "crashed"), 10),
    Campaign("kv-example", "store", 0.25, store.kv_example),
    Campaign("leases", "store", 0.25, store.leases, ("grants",)),
    Campaign("keys", "store", 0.25, store.keys),
    Campaign("deletion", "store", 0.5, store.deletion, ("deletions",), rate=5),
    Campaign("divergences", "store", 0.5, divergences.run, ("caught", "requests", "wipe"), 10),
    Campaign("batching", "store", 0.25, store.batching),
    Campaign("key-expiry", "store", 0.75, store.key_expiry),
    Campaign(
        "histories",
        "store",
        0.75,
        store.histories,
        ("absences", "exact outages", "bounded outages", "ongoing outages", "restarted witnesses"),
    ),
    Campaign("outages", "store", 1, store.outages, ("wrong clocks", "compacted cursors")),
    Campaign("remote", "store", 1.75, store.remote, ("calls",), 5),
    Campaign("remote-locks", "store", 0.5, store.remote_locks),
    Campaign("recipes", "store", 1, store.recipes, PROMISES, 1, rate=3),
    Campaign("bank", "store", 1, store.bank, BANKING, 1, rate=3),
    Campaign("transactions", "store", 0.25, store.transactions, ("committed", "JobGone")),
    Campaign("turns", "store", 0.25, test_turns.compare, ("committed", "STALE_PREFIX", "CLAIMED")),
    Campaign("remote-fuzz", "store", 0.5, store.remote_fuzz),
    Campaign(
        "redis",
        "store",
        1,
        adapters.redis,
        shrink=adapters.find_disagreement,
        needs=("redis-server or apt-get",),
    ),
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
        3.5,
        partial(fencing.faults, ModelCluster),
        ("answers",),
        rate=1,
    ),
    Campaign(
        "fencing-faults-ring", "fencing", 2, partial(fencing.faults, Cluster), ("answers",), rate=1
    ),
    Campaign(
        "fencing-migrations", "fencing", 1, fencing.migrations, ("departures", "confirmations"), 10
    ),
    Campaign("fencing-host-lives", "fencing", 1, fencing.host_lives, ("answers",)),
    Campaign("fencing-hangs", "fencing", 1, fencing.hangs),
    Campaign(
        "fencing-histories",
        "fencing",
        0.5,
        fencing.histories,
        ("off", *fencing.MIGRATION_EVENTS),
        4,
    ),
    Campaign("ring-sockets", "sockets", 1, sockets.unisonod, ("stream", "cpg", "status"), 1),
    Campaign("member-sockets", "sockets", 1, sockets.member, ("probe", "owner", "tls"), 1),
    Campaign("ais-sockets", "sockets", 0.5, sockets.aisd, ("requests", "admin"), 1),
    Campaign("fencing-sockets", "sockets", 0.25, sockets.fenced, ("tcp",), 1),
    Campaign("metrics-socket", "sockets", 0.1, sockets.metrics, ("http",), 1),
    Campaign("view-socket", "sockets", 0.1, sockets.view, ("http",), 1),
    Campaign("properties", "units", 3, under_pytest.properties),
    Campaign("fuzzed-tests", "units", 3, under_pytest.fuzzed_tests),
    Campaign(
        "everyday-faults",
        "daemons",
        4,
        daemons.everyday_faults,
        within=60,
        judge=daemons.judge_everyday_totals,
        needs=(*LAB, "corosync-qdevice", "corosync-qnetd"),
        run_seconds=100,
    ),
    Campaign(
        "configurations",
        "daemons",
        2,
        daemons.configurations,
        ("reload accepted", "reload refused", "start refused", "bounce accepted"),
        needs=(*LAB, "corosync-quorumtool"),
        run_seconds=30,
    ),
    Campaign(
        "fencing-chaos",
        "daemons",
        4,
        daemons.fencing_chaos,
        ("required", "required_during_faults"),
        needs=(*LAB, *LIBVIRT_TOOLS, FENCE_XVM, "corosync-quorumtool"),
        run_seconds=150,
    ),
    Campaign(
        "fencing-acts",
        "daemons",
        2,
        fencing.acts,
        ("required",),
        needs=(*LAB, *LIBVIRT_TOOLS, "corosync-quorumtool"),
        run_seconds=120,
    ),
    _test_with_daemons(
        "corosync-scripts",
        30,
        "tests/interop/engine/test_differential.py"
        "::test_random_script_results_match_across_implementations",
    ),
    _test_with_daemons(
        "daemon-crashes",
        200,
        "tests/interop/engine/test_virtual_synchrony.py"
        "::test_daemon_crashes_preserve_virtual_synchrony",
    ),
    _test_with_daemons(
        "kv-example-daemons",
        80,
        "tests/interop/store/test_store.py"
        "::test_acknowledged_writes_survive_crashes_and_partitions[18-6]",
    ),
    _test_with_daemons(
        "interrupted-starts",
        30,
        "tests/system/life/test_start_up.py::test_interrupted_start_is_reported_and_cleaned_up",
    ),
)
