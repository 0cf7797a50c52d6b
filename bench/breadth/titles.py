"""What the manual calls each row, and the unit of its size."""

from typing import Final, NamedTuple


class Title(NamedTuple):
    text: str
    size: str = ""
    """A phrase in which `{}` stands for the size. A row without one has only one size."""

    def format_size(self, *sizes: int) -> str:
        return self.size.format(" and ".join(f"{each:,}" for each in sizes)) or "not varied"


TITLES: Final = {
    "ais-checkpoints": Title("AIS checkpoints", "{} sections"),
    "ais-messages": Title("AIS events, messages and locks", "{} clients"),
    "backlog": Title("A queue's calls", "{} waiting jobs"),
    "blackbox": Title("The flight recorder", "{} records"),
    "celery": Title("Celery's groups, chords and chains", "{} tasks"),
    "celery-groups": Title("A Celery group", "{} tasks"),
    "clients": Title("Connecting to the store", "{} clients"),
    "cmap": Title("Corosync's configuration map", "{} keys"),
    "compare-keys": Title("Comparing the members: one Dict", "{} keys"),
    "compare-objects": Title("Comparing the members: many Dicts", "{} Dicts"),
    "contended-transactions": Title("Transactions that contend for one key", "{} callers"),
    "contention": Title("Contended locks and barriers", "{} clients"),
    "crowd": Title("Calls from many clients", "{} clients"),
    "django-large": Title("Django's cache: large values", "{} bytes"),
    "django-many": Title("Django's cache: many keys at once", "{} keys in a call"),
    "django-single": Title("Django's cache and sessions: single calls", "{} cached keys"),
    "exodus": Title("Many clients leave at once", "{} clients"),
    "export": Title("Export and import", "{} keys"),
    "fencing": Title("Fencing on one host", "{} VMs"),
    "fencing-cluster": Title("Fencing on three hosts", "{} VMs"),
    "formation": Title("Starting a cluster", "{} nodes"),
    "hot-key": Title("Many clients update one key", "{} clients"),
    "job-lookups": Title("Finding and cancelling jobs", "{} jobs"),
    "large-dict": Title("A large Dict", "{} keys"),
    "large-objects": Title("Many Dicts of 17 kB", "{} Dicts"),
    "large-values": Title("Large values", "{} bytes"),
    "libcpg": Title("Programs that use libcpg", "{} connections"),
    "long-backlog": Title("A long queue", "{} jobs"),
    "many-objects": Title("Many Dicts, Queues and locks", "{} of each"),
    "multi": Title("Reading and writing many keys at once", "{} keys in a call"),
    "multi-pages": Title("Reading many values of 4 kB at once", "{} keys in a call"),
    "objects-with-timers": Title("Many Dicts with a TTL", "{} Dicts"),
    "python-groups": Title("Group messages from Python", "{} messages"),
    "recovery-10kb-keys": Title("Backups and restarts: values of 10 kB", "{} keys"),
    "recovery-small-keys": Title("Backups and restarts: small values", "{} keys"),
    "refill": Title("Refilling a member", "{} MB"),
    "removal": Title("Deleting and expiring keys", "{} keys"),
    "renewals": Title("Renewing a lease and checking a lock"),
    "replicate": Title("Replicating a state machine", "{} records"),
    "sam": Title("Supervising a process"),
    "scan": Title("Loading and listing a Dict", "{} keys"),
    "sets": Title("A Set", "{} elements"),
    "simulator": Title("The simulator", "{} simulated seconds"),
    "start-up": Title("Commands for the store"),
    "structured-values": Title("Lists of records as values", "{} records in a value"),
    "tools": Title("Corosync's tools", "{} nodes"),
    "tooz": Title("The tooz driver", "{} group members"),
    "transactions": Title("Transactions across objects", "{} keys in the largest"),
    "view-change": Title("Moving the primary", "{} keys with a TTL"),
    "vm-start": Title("Starting a VM through the hook", "{} defined VMs"),
    "watchers": Title("Watching a prefix", "{} watchers"),
    "worker": Title("`unisono worker`", "{} at once"),
}
