/* Viewstamped Replication as implemented in unisono.replication.protocol, in majority mode.
 *
 * One step is a fault, a catch-up, or a whole view: its view change, how far each participant gets,
 * and what that commits. README.md explains why this covers views that overlap in time.
 * `RULE(X)` is true unless rule X has been switched off; at first, read it as always true. */

#include "parameters.pml"
#include "state.pml"
#include "view_change.pml"

inline mark(event, i) {
    replica[i].is_marked = replica[i].is_marked || GOAL == event
}

/* -- a view (replica.py, normal_operation.py: ActiveView) -------------------------------------- */

#define NEW record[started]

/* The reporters promise the lowest number that all accept. The coordinator builds the record. */
inline start_view() {
    started++;
    EACH_REPLICA(r) {
        bits = replica[r].promise + (RULE(GREATER_VIEW) || replica[r].promise == 0);
        NEW.number = (HAS(group, r) && bits > NEW.number -> bits : NEW.number)
    }
    EACH_REPLICA(r) {
        is_ok = HAS(group, r) && RULE(PROMISE_STORED);
        replica[r].promise = (is_ok -> NEW.number : replica[r].promise)
    }
    /* Lemma: views start in the order of their numbers, so skipping numbers changes nothing. */
    assert(NEW.number > highest_view || REMOVED);
    highest_view = NEW.number;

    find_configurations(base, settled);
    NEW.is_forced = outcome != NORMAL;
    NEW.is_change = NEW.is_forced;
    NEW.cluster = (outcome == BOOTSTRAP -> started + 1 : replica[donor].cluster);
    NEW.places = (outcome == BOOTSTRAP -> 0 : places[last]);
    NEW.same_id = (outcome == BOOTSTRAP -> 0 : voters[last]) | (NEW.is_forced -> participants : 0);
    if
    :: outcome == BOOTSTRAP -> NEW.unanimous = ONLY(started)
    :: outcome == REFILL -> NEW.unanimous = unanimous | (HAS(unanimous, last) << started)
    :: else
    fi;
    EACH_SLOT(s) {
        is_ok = outcome == REFILL && places[s] && s != last && RULE(REFILL_STAYS_JOINT);
        NEW.outgoing = NEW.outgoing | (is_ok << s)
    }
    skip
}

/* plan_configuration, without its policy: keep any of the voters and promote any participants. */
inline choose_voters() {
    if
    :: outcome == BOOTSTRAP ->
        choose_subset(chosen, group);
        is_ok = COUNT(chosen) == VOTERS || (chosen == group && COUNT(group) < VOTERS);
        outcome = (is_ok -> outcome : BLOCKED);
        NEW.places = chosen
    :: outcome == NORMAL && reconfigurations < RECONFIGURATIONS ->
        choose_subset(chosen, NEW.places | participants);
        d_step {
            NEW.is_change = chosen != NEW.places || !SUBSET(chosen & participants, NEW.same_id);
            EACH_REPLICA(r) {
                if
                :: HAS(chosen & participants & ~NEW.same_id, r) -> mark(AFTER_RECONFIGURATION, r)
                :: else
                fi
            }
            NEW.places = chosen;
            NEW.same_id = chosen & (NEW.same_id | participants);
            is_ok = IS_MAJORITY(chosen & participants, chosen) || !RULE(NEW_QUORUM);
            outcome = (chosen && NEW.is_change && is_ok -> outcome : BLOCKED);
            reconfigurations++
        }
    :: outcome != BOOTSTRAP
    fi
}

inline choose_operations(variable) {
    if :: variable = UP_TO_A :: variable = UP_TO_C :: !RULE(ONE_PRIMARY) -> variable = UP_TO_B fi
}

/* Each participant ends up with any prefix of the primary's log. One that ends up with nothing
 * also stands for a replica that is left out of the view. */
inline choose_suffix(i) {
    if
    :: skip
    :: HAS(participants, i) -> suffix[i] = RECORD
    :: HAS(participants, i) && busy_views < BUSY_VIEWS ->
        choose_operations(suffix[i])
    fi
}

/* Commit up to `entries` if a quorum has stored them. normal_case.pml shows that no replica commits
 * more. The code also waits for participants that need no transfer, but not for safety. */
inline try_to_commit(entries) {
    holders = 0;
    EACH_REPLICA(r) {
        is_ok = SUBSET(entries, suffix[r]) && !(replica[r].is_stalled && RULE(REPORT_IS_NO_ACK));
        holders = holders | (is_ok << r)
    }
    is_quorum(holders, OLD_QUORUM_STORES);
    is_ok = is_ok || (holders && !RULE(MAJORITY_STORED));
    if
    :: is_ok -> commit(base | ENTRIES(started, entries))
    :: else
    fi
}

inline commit(entries) {
    /* INVARIANT: no two replicas commit different entries at an index */
    assert(AGREE(committed, (entries)));
    committed = committed | entries;
    has_new_loss = has_new_loss && !NEW.is_forced
}

inline commit_view() {
    /* The best-informed participant needs the fewest configurations. */
    find_last_record((committed & base));
    q = (committed & base -> last + 1 : 0);
    find_configurations((base | ENTRIES(started, RECORD)), q);
    try_to_commit(RECORD);
    shape = suffix[0] | suffix[1] | suffix[2] | suffix[3];
    if
    :: shape > RECORD ->
        /* Operations follow the commit of the view record, and need only its voters. */
        outcome = (HAS_RECORD(committed, started) || !RULE(RECORD_FIRST) -> outcome : BLOCKED);
        find_configurations((base | ENTRIES(started, RECORD)), (started + 1));
        busy_views++;
        try_to_commit(UP_TO_A);
        try_to_commit(UP_TO_B);
        try_to_commit(UP_TO_C)
    :: else
    fi;
    if
    :: !RULE(COMMIT_WITH_RECORD) -> /* count the disks that have the old entries from any view */
        holders = 0;
        EACH_REPLICA(r) {
            is_ok = suffix[r] || (HAS(participants, r) && SUBSET(base, replica[r].log));
            holders = holders | (is_ok << r)
        }
        is_quorum(holders, OLD_QUORUM_STORES);
        if
        :: is_ok -> commit(base)
        :: else
        fi
    :: else
    fi
}

/* Reachability: fail if an operation commits on a quorum that depends on the marked replicas. */
inline check_goal() {
    holders = 0;
    EACH_REPLICA(r) { holders = holders | ((suffix[r] > RECORD && !replica[r].is_marked) << r) }
    is_quorum(holders, OLD_QUORUM_STORES);
    is_ok = is_ok || NEW.is_change || !HAS_OPERATION(committed & ~base);
    assert(is_ok || !GOAL)
}

/* LocalState.append. A replica that receives a view's record has also seen its view change. */
inline raise_normal_view(view) {
    replica[r].normal_view = (view > replica[r].normal_view -> view : replica[r].normal_view);
    replica[r].promise = (view > replica[r].promise -> view : replica[r].promise)
}

/* LocalState.start_view: the log, the record and `normal_view` are stored in one transaction. */
inline store_view() {
    EACH_REPLICA(r) {
        if
        :: suffix[r] ->
            /* INVARIANT: a committed entry is never replaced */
            assert(SUBSET(replica[r].log & committed, base));
            if :: replica[r].is_damaged -> mark(AFTER_REPAIR, r) :: else fi;
            if :: outcome == REFILL -> mark(AFTER_REFILL, r) :: else fi;
            if :: outcome == BOOTSTRAP -> mark(AFTER_BOOTSTRAP, r) :: else fi;
            is_ok = HAS_OPERATION(replica[r].log & ~base);
            if :: is_ok -> mark(AFTER_DIVERGENCE, r) :: else fi;
            replica[r].log = base | ENTRIES(started, suffix[r]);
            replica[r].is_damaged = false;
            raise_normal_view(NEW.number)
        :: !suffix[r] && HAS(participants, r) && !RULE(VIEW_WITH_LOG) ->
            replica[r].normal_view = NEW.number
        :: else
        fi;
        if
        :: HAS(participants, r) && HAS_RECORD(committed, started) &&
           !SUBSET(committed, replica[r].log) ->
            mark(AFTER_CRASH, r)
        :: else
        fi
    }
    printf("view %d: reporters %x, donor %d, participants %x, voters %x, forced %d\n",
           NEW.number, group, donor, participants, NEW.places, NEW.is_forced)
}

inline run_view() {
    decide();
    if
    :: outcome == BLOCKED -> goto discard
    :: else -> base = replica[donor].log
    fi;
    assert(SUBSET(committed, base)); /* INVARIANT: every later view has every committed entry */
    if
    :: started == VIEWS -> goto discard
    :: else
    fi;
    d_step { start_view() }
    choose_voters();
    if
    :: outcome == BLOCKED -> goto discard
    :: else
    fi;
    choose_suffix(0); choose_suffix(1); choose_suffix(2); choose_suffix(3);
    d_step { commit_view(); skip }
    if
    :: outcome == BLOCKED -> goto discard
    :: else
    fi;
    d_step { check_goal(); store_view() }
}

/* -- catching up (transfer.py, LocalState.adopt) ----------------------------------------------- */

/* A replica that was left out of a view fetches any prefix of the committed entries. The donor
 * responds only once it has executed that view's record, and a damaged replica gets a snapshot. */
inline catch_up() {
    choose_member(subject, BELOW(MEMBERS));
    choose_prefix(committed);
    d_step {
        r = subject;
        base = committed & BELOW(chosen);
        bits = (replica[r].is_damaged -> base : committed);
        find_last_record(bits);
        is_ok = record[last].number > replica[r].normal_view || !RULE(DONOR_EXECUTED);
        /* After a first fetch, the replica may have that record already. */
        is_ok = is_ok || (SUBSET(replica[r].log, base) && !replica[r].is_damaged);
        if
        :: base && is_ok ->
            is_ok = SUBSET(base, replica[r].log) && !replica[r].is_damaged && RULE(NO_TRUNCATION);
            replica[r].log = (is_ok -> replica[r].log : base);
            find_last_record(base);
            raise_normal_view(record[last].number);
            replica[r].is_damaged = false;
            mark(AFTER_CATCH_UP, r);
            catch_ups++;
            printf("replica %d catches up\n", r)
        :: else
        fi
    }
}

/* -- stalled disks (LocalState.reserve_views) -------------------------------------------------- */

#define STALLED (replica[0].is_stalled | replica[1].is_stalled << 1 \
                 | replica[2].is_stalled << 2 | replica[3].is_stalled << 3)

/* A replica has stored its promises in advance, and from now on changes its log only in memory.
 * It may already have received more of the latest view than it has stored. */
inline stall() {
    choose_member(subject, BELOW(MEMBERS) & ~STALLED);
    if
    :: skip
    :: HAS_RECORD(committed & replica[subject].log, started) && !replica[subject].is_damaged ->
        choose_operations(chosen)
    fi;
    d_step {
        r = subject;
        replica[r].is_stalled = true;
        replica[r].disk_is_damaged = replica[r].is_damaged;
        replica[r].disk_normal_view = replica[r].normal_view;
        replica[r].disk_log = replica[r].log;
        base = (replica[r].log & BELOW(4 * started)) | ENTRIES(started, chosen);
        is_ok = SUBSET(replica[r].log, base) && AGREE(committed, base);
        replica[r].log = (is_ok -> base : replica[r].log);
        stalls++;
        printf("replica %d has a stalled disk\n", r)
    }
}

/* The disk catches up, or the replica restarts from it and keeps its ID and its promise. */
inline flush_or_crash() {
    choose_member(subject, STALLED);
    if
    :: printf("replica %d flushes\n", subject)
    :: printf("replica %d crashes before it flushes\n", subject);
        replica[subject].is_damaged = replica[subject].disk_is_damaged;
        replica[subject].normal_view = replica[subject].disk_normal_view;
        replica[subject].log = replica[subject].disk_log
    fi;
    end_stall(subject)
}

/* -- faults (LocalState.load) ------------------------------------------------------------------ */

/* A replica comes back with any prefix of its log, or none, and without its later promises. */
inline lose_data() {
    choose_member(subject, BELOW(MEMBERS) & ~STALLED);
    choose_prefix(replica[subject].log);
    d_step {
        r = subject;
        replica[r].log = replica[r].log & BELOW(chosen);
        find_last_record(replica[r].log);
        q = (replica[r].log -> record[last].number : 0);
        replica[r].normal_view = (q < replica[r].normal_view -> q : replica[r].normal_view);
        replica[r].promise = replica[r].normal_view;
        replica[r].is_damaged = replica[r].is_damaged && replica[r].log;
        EACH_SLOT(s) { record[s].same_id = record[s].same_id & ~(RULE(NEW_IDENTITY) << r) }
        mark(AFTER_LOSS, r);
        losses++;
        has_new_loss = IN_MEMORY;
        printf("replica %d loses data\n", r)
    }
}

inline damage_log() {
    choose_member(subject, BELOW(MEMBERS) & ~STALLED);
    replica[subject].is_damaged = true;
    damages++;
    printf("replica %d has a damaged log\n", subject)
}

/* -- the cluster ------------------------------------------------------------------------------- */

active proctype main() {
    atomic {
        read_parameters();
        if
        :: !EMPTY ->
            committed = ENTRIES(0, UP_TO_A);
            highest_view = 1;
            record[0].number = 1;
            record[0].cluster = 1;
            record[0].places = BELOW(VOTERS);
            record[0].same_id = BELOW(VOTERS);
            record[0].is_change = true;
            EACH_REPLICA(r) { replica[r].log = committed; raise_normal_view(1) }
        :: else
        fi;
        skip;
        d_step { normalize() }
    }
step:
    atomic {
        if
        :: run_view()
        :: catch_ups < CATCH_UPS -> catch_up()
        :: stalls < STALLS && STALLED != BELOW(MEMBERS) -> stall()
        :: STALLED -> flush_or_crash()
        :: losses < LOSSES && STALLED != BELOW(MEMBERS) -> lose_data()
        :: damages < DAMAGES && STALLED != BELOW(MEMBERS) -> damage_log()
        :: false ->
discard:    skip; /* An impossible choice, or the end of the bound, leads to one final state. */
            d_step { erase() }
            goto done
        fi;
        d_step { normalize(); print_state() }
    }
    goto step;
done:
    skip
}
