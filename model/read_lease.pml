/* Reads under a lease: one established view, whose primary is replica 0, and the views that try to
 * succeed it. Time passes in ticks of the backups' clocks, and the primary's clock may run slower.
 * Start at `main`, at the end. */

/* Each rule has a switch. README.md describes them. */
#define VIEW_AWAITS_PROMISE      1
#define TAKEOVER_AWAITS_PROMISE  2
#define RESTART_ASSUMES_PROMISE  3
#define SURVIVOR_ASSUMES_PROMISE 4
#define PROMISE_ALLOWS_DRIFT     5
#define LEASE_FROM_SENDING       6
#define LEASE_NEEDS_QUORUM       7
#define PREPARE_PROMISES         8
#define CHECK_PROMISES           9
#define LEASE_ENDS_WITH_VIEW     10
#define ONLY_CLEAN_EXIT_RELEASES 11
#define LEASED_INDEX_TOLD        12
#define LEASED_AFTER_EXECUTION   13
#define LEASE_NEEDS_LEVEL        14

/* What a reachability check expects to happen. */
#define LEASED_WHILE_DESERTED    1
#define DESPITE_PROMISE          2
#define AFTER_LEASED_READ        3

hidden byte VOTERS;        /* 2 or 3. One of two may take over. */
hidden byte RESTARTS;      /* of backups */
hidden byte OLD_LEVEL;     /* 1 if the backups may run a release that makes no promises */
hidden byte STOPPED_CLOCK; /* 1 if the primary's clock may stand still for any time */
hidden byte GOAL;
hidden int REMOVED;

#define RULE(rule) (!(REMOVED & (1 << rule)))
#define BIT(n) (1 << (n))
#define HAS(set, n) ((set >> (n)) & 1)
#define COUNT(set) (HAS(set, 0) + HAS(set, 1) + HAS(set, 2))
#define IS_MAJORITY(set) (2 * COUNT(set) > VOTERS)
#define EVERYONE (BIT(VOTERS) - 1)
#define PRIMARY (0)
#define PREPARE (0)
#define CHECK (1)

/* The primary's clock misses at most one tick in three, so a lease lasts up to three ticks. */
#define LEASE_TICKS (2)
#define PROMISE_TICKS (RULE(PROMISE_ALLOWS_DRIFT) -> LEASE_TICKS + 1 : LEASE_TICKS)

/* The primary */
byte lease;                /* the ticks that are left, by its own clock */
byte steady;               /* the ticks that its clock must count before it may miss another */
bool is_sent[2];           /* the view's one entry, and the latest round of reads */
byte worth[2];             /* what is left of a lease that began before each was sent */
byte answered[2];          /* the backups that have answered. Answers take any time to arrive. */
bool is_told, is_committed, is_executed; /* the entry's progress */
bool is_released;          /* whether the backups may learn that it has given its lease up */

/* The backups */
byte promise[3];           /* the ticks that are left */
byte restarted, restarts;

/* The next view */
byte left;                 /* the replicas that have left the primary's view */
byte participants, announced;
bool is_takeover;

/* The leased read, and what the invariants need */
bool is_reading, awaits_entry, must_see_entry, is_acknowledged, is_succeeded, has_read;

inline choose_backup() {
    if
    :: who = 1
    :: VOTERS > 2 -> who = 2
    fi
}

inline count_down(ticks) {
    ticks = (ticks -> ticks - 1 : 0)
}

inline tick() {
    count_down(promise[1]); count_down(promise[2]);
    if
    :: !steady || STOPPED_CLOCK -> printf("tick, which the primary misses\n"); steady = LEASE_TICKS
    :: printf("tick\n");
       count_down(steady); count_down(lease); count_down(worth[PREPARE]); count_down(worth[CHECK])
    fi
}

/* -- the primary's view ------------------------------------------------------------------------- */

inline send(kind) {
    printf("the primary sends message %d\n", kind);
    is_sent[kind] = true; worth[kind] = LEASE_TICKS; answered[kind] = 0
}

inline answer(kind, rule) {
    printf("backup %d answers message %d\n", who, kind);
    answered[kind] = answered[kind] | BIT(who);
    if
    :: RULE(rule) && !OLD_LEVEL -> promise[who] = PROMISE_TICKS; restarted = restarted & ~BIT(who)
    :: else
    fi
}

#define IS_CONFIRMED(kind) IS_MAJORITY((answered[kind] | BIT(PRIMARY)))
#define MAY_RENEW(kind) (is_sent[kind] && (IS_CONFIRMED(kind) || !RULE(LEASE_NEEDS_QUORUM)))

inline renew(kind) {
    printf("the primary renews its lease with message %d\n", kind);
    if
    :: OLD_LEVEL && RULE(LEASE_NEEDS_LEVEL)
    :: else ->
        if
        :: !RULE(LEASE_FROM_SENDING) -> lease = LEASE_TICKS
        :: else -> lease = (worth[kind] > lease -> worth[kind] : lease)
        fi
    fi
}

inline begin_read() {
    printf("a leased read begins\n");
    assert(!is_succeeded);
    is_reading = true; must_see_entry = is_acknowledged;
    awaits_entry = is_committed || (is_told && RULE(LEASED_INDEX_TOLD))
}

inline finish_read() {
    printf("the leased read returns\n");
    assert(is_executed || !must_see_entry);
    assert(!(GOAL == LEASED_WHILE_DESERTED && left == EVERYONE - BIT(PRIMARY) && is_executed));
    has_read = GOAL == AFTER_LEASED_READ;
    is_reading = false; must_see_entry = false; awaits_entry = false
}

/* It reports, withdraws or stops. A read that is waiting becomes an ordinary one. */
inline step_down() {
    printf("the primary leaves its view\n");
    left = left | BIT(PRIMARY); is_released = true;
    lease = (RULE(LEASE_ENDS_WITH_VIEW) -> 0 : lease);
    is_reading = false; must_see_entry = false; awaits_entry = false
}

/* -- the next view ------------------------------------------------------------------------------ */

inline restart() {
    printf("backup %d restarts\n", who);
    restarts++; left = left | BIT(who); restarted = restarted | BIT(who);
    promise[who] = (RULE(RESTART_ASSUMES_PROMISE) -> PROMISE_TICKS : 0)
}

/* Any earlier attempt is abandoned. Evidence for a takeover may come at any time, except to a
 * replica that has restarted: that continues alone only if it has stored such a view before. */
inline start_view() {
    participants = left; announced = 0;
    is_takeover = !IS_MAJORITY(left);
    printf("a view starts with replicas %x\n", participants)
}

#define MAY_TAKE_OVER (VOTERS == 2 && left == BIT(1) && (!restarted || is_takeover))
#define IS_EXCUSED(who) ( \
    HAS(participants, PRIMARY) \
    || (!is_takeover && !RULE(VIEW_AWAITS_PROMISE)) \
    || (is_takeover && !RULE(TAKEOVER_AWAITS_PROMISE)) \
    || (is_takeover && HAS(restarted, who) && !RULE(SURVIVOR_ASSUMES_PROMISE)))
#define HAS_QUORUM (is_takeover -> announced : IS_MAJORITY((announced | (participants & BIT(PRIMARY)))))

inline commit_view() {
    printf("the next view commits\n");
    assert(!(GOAL == DESPITE_PROMISE && announced == BIT(1) && promise[1] && !restarted));
    assert(!(GOAL == AFTER_LEASED_READ && has_read && !HAS(left, PRIMARY)));
    is_succeeded = true
}

#define LEADS (!HAS(left, PRIMARY))

active proctype main() {
    byte who;
    c_code {
        VOTERS = atoi(getenv("voters"));
        RESTARTS = atoi(getenv("restarts"));
        OLD_LEVEL = atoi(getenv("old_level"));
        STOPPED_CLOCK = atoi(getenv("stopped_clock"));
        GOAL = atoi(getenv("goal"));
        REMOVED = atoi(getenv("removed"));
    };
end:
    do
    :: atomic { tick() }
    :: atomic { LEADS && !is_sent[PREPARE] -> send(PREPARE) }
    :: atomic { LEADS -> send(CHECK) }
    :: atomic { LEADS && MAY_RENEW(CHECK) -> renew(CHECK) }
    :: atomic { LEADS && MAY_RENEW(PREPARE) && !is_committed -> is_committed = true; renew(PREPARE) }
    :: atomic { LEADS && is_sent[PREPARE] -> is_told = true }
    :: atomic { is_committed -> is_executed = true; is_acknowledged = true }
    :: atomic { is_told && answered[PREPARE] -> printf("a backup commits\n"); is_acknowledged = true }
    :: atomic { lease && !is_reading -> begin_read() }
    :: atomic {
        is_reading && (is_executed || !awaits_entry || !RULE(LEASED_AFTER_EXECUTION)) -> finish_read()
    }
    :: atomic { LEADS -> step_down() }
    :: atomic {
        !RULE(ONLY_CLEAN_EXIT_RELEASES) -> printf("the primary is disconnected\n"); is_released = true
    }
    :: atomic { IS_MAJORITY(left) || MAY_TAKE_OVER -> start_view() }
    :: atomic { participants && HAS_QUORUM && !is_succeeded -> commit_view() }
    :: atomic {
        choose_backup();
        if
        :: !HAS(left, who) && is_sent[PREPARE] -> answer(PREPARE, PREPARE_PROMISES)
        :: !HAS(left, who) && is_sent[CHECK] -> answer(CHECK, CHECK_PROMISES)
        :: !HAS(left, who) -> printf("backup %d reports\n", who); left = left | BIT(who)
        :: restarts < RESTARTS -> restart()
        :: is_released -> printf("backup %d is released\n", who); promise[who] = 0
        :: HAS(participants, who) && (!promise[who] || IS_EXCUSED(who)) ->
            printf("backup %d announces the view\n", who); announced = announced | BIT(who)
        :: true
        fi;
        who = 0
    }
    od
}
