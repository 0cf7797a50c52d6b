/* The bounds and switches. They are read from the environment when the verifier starts, so that one
 * compilation serves every check. verifier.py passes the names in lower case. */

/* Each safety rule has a switch. README.md maps the rules to the code. */
#define MAJORITY                1
#define PROMISE_STORED          2
#define GREATER_VIEW            3
#define LATEST_VIEW             4
#define LONGEST_LOG             5
#define RECORD_FIRST            6
#define MAJORITY_STORED         7
#define COMMIT_WITH_RECORD      8
#define NEW_IDENTITY            9
#define DAMAGE_COVERED          10
#define NO_TRUNCATION           11
#define DONOR_EXECUTED          12
#define VIEW_WITH_LOG           13
#define OLD_QUORUM_REPORTS      14
#define OLD_QUORUM_STORES       15
#define NEW_QUORUM              16
#define VOTERS_ONLY             17
#define ONE_PRIMARY             18
#define BOOTSTRAP_ALL           19
#define BOOTSTRAP_NO_HISTORY    20
#define REFILL_ALL_PLACES       21
#define REFILL_HALF_WITH_DATA   22
#define REFILL_STAYS_JOINT      23
#define QUORUM_BEFORE_LOSS      24
#define BOOTSTRAP_UNANIMOUS     25
#define BOOTSTRAP_ALL_PLACES    26
#define BOOTSTRAP_EXCLUSIVE     27
#define REPORT_IS_NO_ACK        28

/* The events after which a reachability check expects the cluster to commit again. */
#define AFTER_CRASH             1
#define AFTER_DIVERGENCE        2
#define AFTER_CATCH_UP          3
#define AFTER_REPAIR            4
#define AFTER_LOSS              5
#define AFTER_RECONFIGURATION   6
#define AFTER_REFILL            7
#define AFTER_BOOTSTRAP         8

hidden byte MEMBERS;          /* at most MEMBERS_MAX */
hidden byte VOTERS;           /* the initial number of voters; the other members are spares */
hidden byte IN_MEMORY;        /* 1 for a cluster without disks */
hidden byte EMPTY;            /* 1 to start before bootstrap, 0 with a committed operation */
hidden byte VIEWS;            /* the views that run; the start of one more is checked */
hidden byte BUSY_VIEWS;       /* how many of them may carry operations */
hidden byte RECONFIGURATIONS; /* how many of them may propose other voters */
hidden byte LOSSES;           /* wiped or rolled-back disks, or restarts in memory */
hidden byte DAMAGES;          /* logs that are damaged while their metadata survives */
hidden byte CATCH_UPS;        /* transfers of committed entries outside a view */
hidden byte STALLS;           /* disks that stop writing while their replicas keep reporting */
hidden byte GOAL;             /* one of the events above, or 0 */
hidden int REMOVED;           /* a bit for each rule that is switched off */

#define RULE(rule) (!((REMOVED >> (rule)) & 1))

c_decl {
\#define PARAMETER(name) (getenv(name) ? atoi(getenv(name)) : 0)
}

inline read_parameters() {
    c_code {
        MEMBERS = PARAMETER("members");
        VOTERS = PARAMETER("voters");
        IN_MEMORY = PARAMETER("in_memory");
        EMPTY = PARAMETER("empty");
        VIEWS = PARAMETER("views");
        BUSY_VIEWS = PARAMETER("busy_views");
        RECONFIGURATIONS = PARAMETER("reconfigurations");
        LOSSES = PARAMETER("losses");
        DAMAGES = PARAMETER("damages");
        CATCH_UPS = PARAMETER("catch_ups");
        STALLS = PARAMETER("stalls");
        GOAL = PARAMETER("goal");
        REMOVED = PARAMETER("removed");
    }
}
