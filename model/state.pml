/* The state of the model, its encoding, and the symmetry reduction. */

#define MEMBERS_MAX 4
#define SLOTS 7 /* slot 0 holds the initial view, and slot n the nth view that starts */

/* A set of replicas or of slots is a bit mask. A replica's number stands for its name. */
#define ONLY(i)         (1 << (i))
#define BELOW(i)        (ONLY(i) - 1)
#define HAS(set, i)     (((set) >> (i)) & 1)
#define SUBSET(a, b)    (((a) & ~(b)) == 0)
#define COUNT(set)      (HAS(set, 0) + HAS(set, 1) + HAS(set, 2) + HAS(set, 3))
#define EACH_REPLICA(i) for (i : 0 .. MEMBERS - 1)
#define EACH_SLOT(i)    for (i : 0 .. started)

/* Entries form a hash chain, so an entry determines all entries before it. A log is therefore a
 * set of entries, and a prefix is a subset. Each view has four possible entries, with one bit each:
 *
 *     RECORD --+-- A -- C
 *              +-- B          (only if ONE_PRIMARY is switched off)
 */
#define RECORD 1
#define UP_TO_A 3
#define UP_TO_B 5
#define UP_TO_C 11
#define ENTRIES(slot, suffix) ((suffix) << (4 * (slot)))
#define HAS_RECORD(log, slot) HAS(log, 4 * (slot))
#define HAS_OPERATION(log)    (((log) & 250539758) != 0) /* 0xEEEEEEE */
#define AGREE(a, b)           (SUBSET(a, b) || SUBSET(b, a))

/* What a replica would report. Its disk, if it has one, holds the same unless it is stalled. */
typedef Replica {
    int log;          /* if the log is damaged: what the metadata says that it held */
    byte promise;     /* LocalState.view */
    byte normal_view;
    byte length;      /* derived from the log, as is the next field */
    byte cluster;
    bit is_damaged;
    bit is_stalled;   /* if set, the next three fields describe the disk; otherwise they are zero */
    bit disk_is_damaged;
    byte disk_normal_view;
    int disk_log;
    bit is_marked     /* the event of a reachability check happened to this replica */
}

/* A view record. Member IDs are not stored: a lost ID never returns, so it is enough to know which
 * replicas still have the ID under which the record lists them. */
typedef Record {
    byte number;
    byte cluster;
    byte places;      /* the names of the voters */
    byte same_id;
    byte outgoing;    /* for a forced record, the slots of the other refilled configurations */
    byte unanimous;   /* the slots, among those and its own, whose quorum is all of the voters */
    bit is_forced;
    bit is_change     /* the configuration differs from that of the preceding record */
}

Replica replica[MEMBERS_MAX];
Record record[SLOTS];
byte started;         /* the last slot in use */
byte busy_views, reconfigurations, losses, damages, catch_ups, stalls; /* the budgets used so far */

/* History variables, which only the invariants depend on. */
int committed;        /* every entry that any replica may regard as committed */
byte highest_view;
bit has_new_loss;     /* a replica in memory has lost its data since a refill committed */

/* The step in progress. These are zero between steps. */
byte group;               /* the replicas that report */
byte candidates, donor;
byte settled;             /* the donor knows that the records below this slot are committed */
byte participants, outcome;
byte subject, chosen;     /* the replica that catches up or fails; the latest choice */
byte suffix[MEMBERS_MAX]; /* the entries of the new view that each participant ends up with */
int base;                 /* the log that the view starts from */

/* Scratch variables, which never live across a nondeterministic choice. They become C globals, so
 * they must not be named like the verifier's locals (`t`, `tt`, `II`), which would shadow them. */
hidden byte r, q, s, earlier, last, counted, holders, is_ok, is_refillable, has_amnesia, shape;
hidden byte places[SLOTS], voters[SLOTS], unanimous;
hidden int bits;

inline choose_member(variable, set) {
    if
    :: HAS(set, 0) -> variable = 0
    :: HAS(set, 1) -> variable = 1
    :: HAS(set, 2) -> variable = 2
    :: HAS(set, 3) -> variable = 3
    fi
}

/* Choose any subset of `set`. `variable` must be zero. */
inline choose_subset(variable, set) {
    if :: HAS(set, 0) -> variable = variable | 1 :: skip fi;
    if :: HAS(set, 1) -> variable = variable | 2 :: skip fi;
    if :: HAS(set, 2) -> variable = variable | 4 :: skip fi;
    if :: HAS(set, 3) -> variable = variable | 8 :: skip fi
}

/* Set `chosen` so that `entries & BELOW(chosen)` is any prefix. Slot 0 stays whole. */
inline choose_prefix(entries) {
    do
    :: chosen < 4 * (started + 1) -> chosen = (chosen == 0 -> 4 : chosen + 1)
    :: chosen == 0 || (chosen == 4 && !EMPTY) || (chosen > 4 && HAS(entries, chosen - 1)) -> break
    :: chosen == 4 * (started + 1) && !HAS(entries, chosen - 1) -> goto discard
    od;
    skip
}

/* Set `last` to the slot of the last view record in `entries`. */
inline find_last_record(entries) {
    last = started;
    do
    :: last > 0 && !HAS_RECORD(entries, last) -> last--
    :: else -> break
    od;
    skip
}

inline end_stall(i) {
    replica[i].is_stalled = false; replica[i].disk_is_damaged = false;
    replica[i].disk_normal_view = 0; replica[i].disk_log = 0
}

#define SWAP(a, b) bits = a; a = b; b = bits
#define SWAP_BITS(set, i) set = (HAS(set, i) == HAS(set, i + 1) -> set : set ^ (3 << (i)))
#define SORT_KEY(i) (replica[i].promise * 32 + replica[i].normal_view * 2 + replica[i].is_damaged)

/* No rule depends on a replica's number, so sorting the replicas merges symmetric states. Records
 * that no log holds are erased for the same reason. */
inline normalize() {
    group = 0; candidates = 0; donor = 0; settled = 0; participants = 0; outcome = 0; chosen = 0;
    subject = 0; base = 0;
    bits = committed;
    EACH_REPLICA(r) { suffix[r] = 0; bits = bits | replica[r].log | replica[r].disk_log }
    for (s : 0 .. SLOTS - 1) {
        if
        :: !HAS_RECORD(bits, s) ->
            record[s].number = 0; record[s].cluster = 0; record[s].places = 0;
            record[s].same_id = 0; record[s].outgoing = 0; record[s].is_forced = 0;
            record[s].is_change = 0; record[s].unanimous = 0
        :: else
        fi
    }
    r = 0;
    do
    :: r + 1 >= MEMBERS -> break
    :: else ->
        if
        :: replica[r].log < replica[r + 1].log ||
           (replica[r].log == replica[r + 1].log && SORT_KEY(r) < SORT_KEY(r + 1)) ->
            SWAP(replica[r].log, replica[r + 1].log);
            SWAP(replica[r].promise, replica[r + 1].promise);
            SWAP(replica[r].normal_view, replica[r + 1].normal_view);
            SWAP(replica[r].is_damaged, replica[r + 1].is_damaged);
            SWAP(replica[r].is_stalled, replica[r + 1].is_stalled);
            SWAP(replica[r].disk_is_damaged, replica[r + 1].disk_is_damaged);
            SWAP(replica[r].disk_normal_view, replica[r + 1].disk_normal_view);
            SWAP(replica[r].disk_log, replica[r + 1].disk_log);
            SWAP(replica[r].is_marked, replica[r + 1].is_marked);
            EACH_SLOT(s) { SWAP_BITS(record[s].places, r); SWAP_BITS(record[s].same_id, r) }
            r = 0
        :: else -> r++
        fi
    od;
    EACH_REPLICA(r) {
        replica[r].length = 0;
        EACH_SLOT(s) { replica[r].length = replica[r].length + COUNT(replica[r].log >> (4 * s)) }
        find_last_record(replica[r].log);
        replica[r].cluster = (replica[r].log -> record[last].cluster : 0)
    }
    skip
}

inline erase() {
    EACH_REPLICA(r) {
        replica[r].log = 0; replica[r].promise = 0; replica[r].normal_view = 0;
        replica[r].is_damaged = 0; replica[r].is_marked = 0;
        end_stall(r)
    }
    committed = 0; highest_view = 0; has_new_loss = 0; started = 0;
    busy_views = 0; reconfigurations = 0; losses = 0; damages = 0; catch_ups = 0; stalls = 0;
    normalize()
}

inline print_state() {
    EACH_REPLICA(r) {
        printf("    replica %d: log %x, promise %d, normal view %d, damaged %d\n",
               r, replica[r].log, replica[r].promise, replica[r].normal_view, replica[r].is_damaged)
    }
    printf("    committed: %x\n", committed)
}
