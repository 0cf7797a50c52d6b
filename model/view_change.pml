/* Quorums, and the decision whether a view can start and from which log. */

#define BLOCKED 0
#define NORMAL 1
#define REFILL 2
#define BOOTSTRAP 3

/* -- quorums (configuration.py, LocalState.configurations) ------------------------------------- */

/* Fill `places`, `voters` and `unanimous` with the configurations in force for a replica that
 * holds `entries` and knows that the records in the slots below `known` are committed. */
inline find_configurations(entries, known) {
    unanimous = 0;
    EACH_SLOT(s) {
        places[s] = 0; voters[s] = 0;
        if
        :: HAS_RECORD(entries, s) && record[s].is_change ->
            if
            :: s < known || record[s].is_forced ->
                unanimous = (s < known -> 0 : record[s].unanimous);
                for (earlier : 0 .. s) {
                    is_ok = s >= known && HAS(record[s].outgoing, earlier);
                    places[earlier] = (is_ok -> record[earlier].places : 0);
                    voters[earlier] = places[earlier] & record[s].same_id
                }
            :: else
            fi;
            places[s] = record[s].places;
            voters[s] = places[s] & record[s].same_id;
            last = s
        :: else
        fi
    }
}

#define IS_MAJORITY(present, size) (2 * COUNT(present) + !RULE(MAJORITY) > COUNT(size))

/* Set `is_ok` if `set` includes a quorum of each configuration that was found. */
inline is_quorum(set, old_quorum_rule) {
    is_ok = true;
    bits = 0; /* the number of configurations so far */
    EACH_SLOT(s) {
        if
        :: places[s] && (s == last || RULE(old_quorum_rule)) && (bits == 0 || RULE(NEW_QUORUM)) ->
            is_ok = is_ok && IS_MAJORITY((set) & (RULE(VOTERS_ONLY) -> voters[s] : 15), places[s]);
            is_ok = is_ok && (!HAS(unanimous, s) || !RULE(BOOTSTRAP_UNANIMOUS) ||
                              SUBSET(places[s], (set) & voters[s]));
            bits++
        :: else
        fi
    }
}

/* -- the coordinator's decision (view_change.py) ----------------------------------------------- */

#define RANK(i) (RULE(LATEST_VIEW) * 32 * replica[i].normal_view \
                 + RULE(LONGEST_LOG) * replica[i].length)

/* A log with an operation always has a commit index. One with only view records may have none. */
#define HAS_HISTORY(i) (HAS_OPERATION(replica[i].log) || replica[i].is_damaged)

/* find_donor: the intact replicas with the best rank, in each cluster or else among all. */
inline find_donors(is_by_cluster) {
    candidates = 0;
    EACH_REPLICA(r) {
        is_ok = HAS(group, r) && !replica[r].is_damaged && (replica[r].log || !is_by_cluster);
        EACH_REPLICA(q) {
            if
            :: is_ok && HAS(group, q) && !replica[q].is_damaged &&
               (replica[q].cluster == replica[r].cluster || !is_by_cluster) ->
                /* Of several replicas with the same log, one candidate is enough. */
                is_ok = RANK(q) < RANK(r) ||
                        (RANK(q) == RANK(r) && (q >= r || replica[q].log != replica[r].log))
            :: else
            fi
        }
        candidates = candidates | (is_ok << r)
    }
}

/* _plan_cluster and plan_refill: set `outcome` for the log of replica `best`. */
inline plan_cluster(best) {
    find_configurations(replica[best].log, settled);
    counted = 0;
    holders = 0; /* the replicas that are neither foreign nor bound to another bootstrap */
    EACH_REPLICA(r) {
        is_ok = !HAS_HISTORY(r) && !(unanimous && replica[r].log && RULE(BOOTSTRAP_EXCLUSIVE));
        if
        :: HAS(group, r) && (replica[r].cluster == replica[best].cluster || is_ok) ->
            holders = holders | ONLY(r);
            is_ok = !replica[r].is_damaged || RANK(r) <= RANK(best) || !RULE(DAMAGE_COVERED);
            counted = counted | (is_ok << r)
        :: else
        fi
    }
    is_refillable = true;
    has_amnesia = false;
    EACH_SLOT(s) {
        if
        :: places[s] ->
            is_ok = SUBSET(places[s], holders) || !RULE(REFILL_ALL_PLACES);
            is_refillable = is_refillable && is_ok;
            has_amnesia = has_amnesia || 2 * COUNT(voters[s] & counted) < COUNT(places[s])
        :: else
        fi
    }
    is_refillable = is_refillable && (!has_amnesia || IN_MEMORY || !RULE(REFILL_HALF_WITH_DATA));
    is_quorum(counted, OLD_QUORUM_REPORTS);
    outcome = (is_ok -> NORMAL : (is_refillable -> REFILL : BLOCKED))
}

/* _plan and plan_bootstrap: a new cluster is the last resort. */
inline plan_bootstrap() {
    EACH_REPLICA(q) {
        if
        :: HAS(candidates, q) && outcome == BLOCKED -> plan_cluster(q)
        :: else
        fi
    }
    outcome = (outcome == BLOCKED -> BOOTSTRAP : BLOCKED);
    EACH_REPLICA(q) { /* _find_absent_founders */
        find_configurations(replica[q].log, 0);
        EACH_SLOT(s) {
            is_ok = !HAS(group, q) || SUBSET(places[s], group) || !RULE(BOOTSTRAP_ALL_PLACES);
            outcome = (is_ok -> outcome : BLOCKED)
        }
    }
    find_donors(false);
    outcome = (candidates -> outcome : BLOCKED)
}

#define IS_NEW(i) (!HAS(group, i) || !HAS_HISTORY(i) || !RULE(BOOTSTRAP_NO_HISTORY))
#define MAY_BOOTSTRAP (IS_NEW(0) && IS_NEW(1) && IS_NEW(2) && IS_NEW(3) \
                       && (COUNT(group) >= VOTERS || !RULE(BOOTSTRAP_ALL)))

/* A cluster in memory continues after most voters have restarted, unless a less recent log has a
 * quorum. If it does so because of a new loss, the invariants give up what the donor lacks. */
inline plan_lossy_refill() {
    EACH_REPLICA(q) {
        if
        :: HAS(group, q) && q != donor && replica[q].log && RULE(QUORUM_BEFORE_LOSS) ->
            counted = 0;
            EACH_REPLICA(r) { counted = counted | ((r != donor && RANK(r) <= RANK(q)) << r) }
            find_configurations(replica[q].log, 0);
            is_quorum(counted & group, OLD_QUORUM_REPORTS);
            outcome = (is_ok -> BLOCKED : outcome) /* that view is the one of a smaller group */
        :: else
        fi
    }
    committed = (has_new_loss -> committed & replica[donor].log : committed);
    highest_view = 0
}

/* Any set of replicas reports. Commit indexes are stored lazily, so the donor may know of any part
 * of what is committed; `settled` is that knowledge. */
inline decide() {
    choose_subset(group, BELOW(MEMBERS));
    d_step { find_donors(true); skip }
    if
    :: candidates ->
        choose_member(donor, candidates);
        do
        :: settled <= started -> settled++
        :: settled == 0 && EMPTY -> break
        :: settled > 0 && record[settled - 1].is_change &&
           HAS_RECORD(committed & replica[donor].log, settled - 1) -> break
        :: settled > started -> goto discard
        od;
        skip; /* spin forbids a jump into a d_step */
        d_step {
            plan_cluster(donor);
            participants = holders;
            if
            :: outcome == REFILL && IN_MEMORY && has_amnesia -> plan_lossy_refill()
            :: else
            fi
        }
    :: group && MAY_BOOTSTRAP ->
        d_step { plan_bootstrap(); participants = group }
        if
        :: outcome == BOOTSTRAP -> choose_member(donor, candidates)
        :: else
        fi
    :: else
    fi
}
