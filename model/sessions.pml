/* Sessions, reconnection, leases and fenced writes, over an ideal log: executing a request is one
 * step, and nothing executed is lost. One client is modelled in full. A rival stands for all others.
 * Start at `main`, at the end. */

/* Each rule has a switch. README.md describes them. */
#define NEXT_NUMBER_ONLY       1
#define UNIQUE_LEASE_IDS       2
#define DROP_UNSENT            3
#define DOUBT_STAYS_IN_SESSION 4
#define READ_AFTER_DOUBT       5
#define READ_BARRIER           6
#define FENCED_WRITES          7
#define COUNT_FROM_SENDING     8
#define RENEWAL_VOIDS_EXPIRY   9

/* The events after which a reachability check expects a write to succeed. */
#define AFTER_RESENDING        1
#define AFTER_SESSION_EXPIRY   2
#define AFTER_DOUBT            3
#define AFTER_HANDOVER         4

hidden byte CALLS;         /* the calls that the client makes, at most 7 */
hidden byte RECONNECTIONS; /* at most 2 */
hidden byte EXPIRIES;      /* how many of its sessions may expire */
hidden byte LOCKING;       /* 1 to add the lock, the rival, renewals and time */
hidden byte GOAL;
hidden int REMOVED;

#define RULE(rule) (!(REMOVED & (1 << rule)))
#define BIT(n) (1 << (n))
#define LEASE_TICKS (2)
#define GRACE_TICKS (1)
#define NOTE(event) has_seen_event = has_seen_event || GOAL == event

mtype = { READ, WRITE, ENTER, LEAVE, EMPTY, DONE, REFUSED, NO_SESSION, SENT, CLIENT, RIVAL };

/* A connection that the client has left may still deliver any prefix of its requests, at any time. */
chan requests[3] = [4] of { mtype, byte, byte, byte, byte }; /* kind, lease, number, call, token */
chan replies = [4] of { mtype, byte, byte };                 /* outcome, number, token */

/* The replicated state */
byte lease, last_lease, executed, token, stored_token;
mtype holder, stored_outcome;

/* The members */
byte countdown, expiries;
bool is_expiry_proposed;

/* The client */
byte connection, session, numbered, settled;
byte call, call_number, call_token, call_age;
mtype call_kind;           /* 0 between calls */
bool is_resent;
byte block_token;          /* the token of the enclosing lock block, which may overrun */
byte lease_left;           /* by its own clock */
byte may_run;              /* the ticks for which it may still act as the holder */
mtype renewal;
byte renewal_age;

/* What the invariants need: sets of calls, and whether the rival has held the lock since a token */
byte applied, forbidden, applied_at_call, superseded;
bool has_seen_event;

/* The fields of the message in hand */
hidden byte kind, its_lease, number, its_call, its_token, outcome;

/* -- the log ------------------------------------------------------------------------------------ */

inline renew() {
    countdown = (LOCKING -> LEASE_TICKS + GRACE_TICKS : 0);
    is_expiry_proposed = is_expiry_proposed && !RULE(RENEWAL_VOIDS_EXPIRY)
}

inline run_command() {
    stored_outcome = DONE; stored_token = 0;
    if
    :: kind == WRITE ->
        if
        :: RULE(FENCED_WRITES) && its_token && !(holder == CLIENT && token == its_token) ->
            stored_outcome = REFUSED
        :: else ->
            assert(!(applied & BIT(its_call)));
            assert(!(forbidden & BIT(its_call)));
            assert(!its_token || its_token > superseded);
            applied = applied | BIT(its_call)
        fi
    :: kind == ENTER && !holder -> holder = CLIENT; token++; stored_token = token
    :: kind == ENTER && holder -> stored_outcome = REFUSED
    :: kind == LEAVE && holder == CLIENT -> holder = 0
    :: else
    fi
}

inline execute(from) {
    requests[from] ? kind, its_lease, number, its_call, its_token;
    printf("execute %e of call %d from connection %d\n", kind, its_call, from);
    if
    :: its_lease != lease -> outcome = NO_SESSION
    :: else ->
        if
        :: number == executed + 1 || !RULE(NEXT_NUMBER_ONLY) ->
            executed = number; renew(); run_command()
        :: else
        fi;
        outcome = stored_outcome
    fi;
    if
    :: from == connection && its_lease == session -> replies ! outcome, number, stored_token
    :: else
    fi
}

/* -- the client --------------------------------------------------------------------------------- */

inline end_call() {
    call_kind = 0; call_number = 0; call_token = 0; call_age = 0; is_resent = false;
    applied_at_call = 0
}

/* No earlier call may take effect from now on. */
inline return_from_call() {
    printf("call %d returns\n", call);
    forbidden = forbidden | (BIT(call) - 1);
    end_call()
}

inline report_not_applied() {
    printf("call %d is reported as not applied\n", call);
    assert(!(applied & BIT(call)));
    forbidden = forbidden | BIT(call)
}

inline begin_call(what) {
    call++; call_kind = what;
    call_token = (what == WRITE -> block_token : 0);
    applied_at_call = (what == READ -> applied : 0);
    printf("call %d: %e\n", call, call_kind)
}

inline send_call() {
    numbered++; call_number = numbered;
    requests[connection] ! call_kind, session, call_number, call, call_token
}

/* A lock that has been given up stays lost, whatever is confirmed later. */
inline confirm(age) {
    number = (LOCKING -> LEASE_TICKS - (RULE(COUNT_FROM_SENDING) -> age : 0) : 0);
    lease_left = (number > lease_left -> number : lease_left);
    may_run = (may_run > GRACE_TICKS -> lease_left + GRACE_TICKS : may_run)
}

inline discard_replies() {
    do
    :: len(replies) > 0 -> replies ? _, _, _
    :: else -> break
    od;
    skip
}

inline lose_session() {
    discard_replies();
    session = 0; numbered = 0; settled = 0; lease_left = 0; renewal = 0; renewal_age = 0;
    NOTE(AFTER_SESSION_EXPIRY);
    if
    :: is_resent && RULE(DOUBT_STAYS_IN_SESSION) -> end_call()
    :: else -> call_number = 0; call_age = 0; is_resent = false
    fi
}

inline receive_reply() {
    replies ? outcome, settled, its_token;
    if
    :: outcome == NO_SESSION -> lose_session()
    :: outcome == REFUSED && settled == call_number -> report_not_applied(); return_from_call()
    :: outcome == DONE && settled == call_number ->
        confirm(call_age);
        if
        :: call_kind == ENTER && lease_left ->
            block_token = its_token; may_run = lease_left + GRACE_TICKS;
            assert(holder == CLIENT)
        :: call_kind == WRITE ->
            assert(applied & BIT(call));
            assert(!(GOAL && has_seen_event && (call_token || !LOCKING)))
        :: else
        fi;
        return_from_call()
    :: else
    fi
}

/* An empty request takes the number of each write whose caller has given up. */
inline reconnect() {
    printf("reconnect\n");
    discard_replies();
    connection++;
    for (number : settled + 1 .. numbered) {
        if
        :: number == call_number ->
            requests[connection] ! call_kind, session, number, call, call_token;
            is_resent = true;
            NOTE(AFTER_RESENDING)
        :: else -> requests[connection] ! EMPTY, session, number, 0, 0
        fi
    }
    skip
}

inline give_up() {
    if
    :: call_number -> printf("call %d is in doubt\n", call); NOTE(AFTER_DOUBT)
    :: else ->
        report_not_applied();
        if
        :: !RULE(DROP_UNSENT) && session && call_kind == WRITE -> send_call()
        :: else
        fi
    fi;
    end_call()
}

inline tick() {
    printf("tick\n");
    countdown = countdown - (countdown > 0);
    lease_left = lease_left - (lease_left > 0);
    may_run = may_run - (may_run > 0);
    call_age = call_age + (call_number && call_age < LEASE_TICKS);
    renewal_age = renewal_age + (renewal && renewal_age < LEASE_TICKS)
}

#define MAY_CALL (!call_kind && call < CALLS)
#define IS_UNSENT (call_kind && call_kind != READ && !call_number)

active proctype main() {
    c_code {
        CALLS = atoi(getenv("calls"));
        RECONNECTIONS = atoi(getenv("reconnections"));
        EXPIRIES = atoi(getenv("expiries"));
        LOCKING = atoi(getenv("locking"));
        GOAL = atoi(getenv("goal"));
        REMOVED = atoi(getenv("removed"));
    };
end:
    do
    :: d_step { MAY_CALL -> begin_call(WRITE) }
    :: d_step { MAY_CALL && !LOCKING -> begin_call(READ) }
    :: d_step { MAY_CALL && LOCKING && !block_token -> begin_call(ENTER) }
    :: d_step { MAY_CALL && block_token -> block_token = 0; may_run = 0; begin_call(LEAVE) }
    :: d_step { call_kind -> give_up() }
    :: d_step {
        IS_UNSENT && !session ->
        last_lease = (RULE(UNIQUE_LEASE_IDS) -> last_lease + 1 : 1);
        lease = last_lease; session = lease; executed = 0; renew()
    }
    :: d_step { IS_UNSENT && session && len(requests[connection]) + len(replies) < 4 -> send_call() }
    :: d_step { len(replies) > 0 -> receive_reply() }
    :: d_step { connection < RECONNECTIONS -> reconnect() }

    /* Without the barrier, the member may not have executed anything yet. */
    :: d_step {
        call_kind == READ && (settled == numbered || !RULE(READ_AFTER_DOUBT)) ->
        assert(!(applied_at_call & ~(RULE(READ_BARRIER) -> applied : 0)));
        return_from_call()
    }

    :: d_step { len(requests[0]) > 0 -> execute(0) }
    :: d_step { len(requests[1]) > 0 -> execute(1) }
    :: d_step { len(requests[2]) > 0 -> execute(2) }

    /* Renewals have a connection of their own, so they are not ordered with the requests. */
    :: d_step { block_token && session && !renewal -> renewal = SENT }
    :: d_step { renewal == SENT && session == lease -> printf("renew\n"); renew(); renewal = DONE }
    :: d_step { renewal == DONE -> confirm(renewal_age); renewal = 0; renewal_age = 0 }

    :: d_step { LOCKING -> tick() }
    :: d_step { lease && !countdown && expiries < EXPIRIES -> is_expiry_proposed = true }
    :: d_step {
        is_expiry_proposed ->
        printf("lease %d expires\n", lease);
        is_expiry_proposed = false; expiries++; lease = 0;
        holder = (holder == CLIENT -> 0 : holder)
    }

    :: d_step {
        LOCKING && !holder ->
        printf("the rival gets the lock\n");
        assert(!may_run);
        holder = RIVAL; superseded = token;
        has_seen_event = has_seen_event || (GOAL == AFTER_HANDOVER && token)
    }
    :: d_step { holder == RIVAL -> holder = 0 }
    od
}
