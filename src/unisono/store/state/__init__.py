"""The store's replicated state machine: its objects, leases and locks, without I/O.

Every member executes the same committed log on its own `catalog.Catalog`. An entry goes in, and an
outcome and a list of `effects` come out, on which `server.member.Member` acts. Start with
`Catalog.apply`. Clients send *commands*, which every member executes, and *queries*, which one
member answers. Members send `operations` of their own, for all that depends on time.

What a command may do
---------------------

* **It is deterministic.** It depends only on its arguments, the replicated state and its
  `CommandContext`. It reads no clock, random source or file, and does not iterate over a set of
  strings. Time enters the log as ticks (`timers`) and expiries (`leases`). Sizes are computed, not
  measured, and jitter is a hash.
* **It trusts no argument.** The gateway authorizes a batch without decoding it. An exception is a
  result like any other, except for those that only this member may meet, such as `MemoryError`.
  They stop the member, which would otherwise diverge.
* **It happens completely or not at all.** Attributes and tables write undo records to the object's
  `Journal`, which is rolled back if the command raises. The counters of revisions and timers,
  reservations, the lock table and the lease table have none, so a command validates everything
  before it changes them. A transaction first *rehearses* its commands on each object, and undoes
  them (`transactions`).
* **Its work is bounded.** Long work, such as removing what an ended lease holds, is done in *steps*
  over several entries. No entry then stalls the members for long.
* **It never changes at a format level.** A level fixes the commands, their results and the bytes of
  a snapshot, because members of two releases execute the same log. Even the names and the order of
  an object's attributes are stored. New behaviour tests `CommandContext.level`, a new command
  declares its level in `wire.calls`, and new state stays out of snapshots until it is first used.

States
------

=============== ====================================== ===============
Of              States                                 Transitions
=============== ====================================== ===============
an object       missing, stored, vacant                `object_keeper`
a lease         live, ending                           `leases`
a lock's ticket waiting, held, broken                  `lock_table`
a job           ready, delayed, blocked, reserved,     `job_life`
                failed
a timer         unstarted, started                     `timers`
=============== ====================================== ===============

Invariants
----------

1. A write takes effect at most once, in its session's order, and only from the session's latest
   connection (`Catalog._run_request`). The session is replicated, so any member may pass it on.
2. A lock has no more holders than it allows, and fencing tokens only rise (`LockTable._grant`). A
   write whose token is no longer held changes nothing (`Catalog._check_fences`). The client
   attaches the tokens (`client.fences`), and a write without any is not checked.
3. An expiry is void if the log has a renewal or a view that its member had not seen
   (`Lessor.expire`). Whatever is attached to a lease goes after it has ended (`Lessor.sweep`).
4. No timer runs out early while the store runs: ticks measure monotonic time (`server.ticker`), a
   timer starts only with one that was composed after it had been set (`Timers.advance`), and no
   time counts twice (`Clock.accept`). `downtime` has the rules for an outage.
5. A job has at most one consumer, and a key at most one job that is not dead or blocked.
6. Tokens, IDs and the revisions of the changes under one name are never used twice, even after a
   deletion (`ObjectKeeper.floor` and `last_job`) or the loss of entries (the token base).
7. A member that has loaded a snapshot behaves like one that has executed the log. Whatever is not
   in a snapshot is either derived from it or affects no command.

`Catalog.check_invariants` asserts what holds between two entries, and `digests` lets running
members compare their state.

The modules
-----------

* `catalog` passes each entry on: to `object_keeper` for commands on objects, to `lessor` for
  leases, to `ticks` for time, and to `lock_table`. `budget` rations memory, and `snapshots` has the
  stored layout. `transactions` spans objects, and `turns` orders those that conflict.
* `object_table` holds the objects. Each is a `commands.ObjectState`, built from `tracked_values`,
  `tables` and `timers`.
* The types are `dictionary` (with `dict_table`, the `key_` modules and `watch_history`),
  `job_queue` (with the `job_` modules and `reservations`) and `collection_types`.
* `store_clock` and `downtime` keep one logical time for all objects, and `view_history` the
  recent views on that clock.
* `heap` and `containers` concern only this process's memory.

Sources and departures
----------------------

Sessions follow section 6.3 of Ongaro, "Consensus: Bridging Theory and Practice", 2014, in the form
that allows a client several requests at a time. They differ in three ways:

* A session also numbers its connections, and accepts writes only from the latest.
* Entries carry no time from which each member could compute an expiry. A member measures the
  silence itself, and submits an `Expire` that names the last renewal that it has seen.
* The outcomes that sessions keep are bounded, so one may be discarded before its client has it. The
  write still does not run again.

`transactions`, `turns` and `tables` name their own sources.

Words
-----

* *View*: a period with a fixed set of participating members, which begins with a record in the log.
  A *forced* view may have lost committed entries, as after a restore.
* *Token base*: what is added to a log index to get a fencing token, a revision or an ID. A forced
  view raises it above all that the lost entries can have used.
* *Floor*: a number above the revisions and timer serials of all removed objects. A new object
  counts from there.
* *Session*: a client's lease, which also numbers its writes and keeps their *outcomes*.
* *Holdings*: the tickets, keys and reservations that are attached to a lease. The *sweep* removes
  them after it has ended.
* *Ticket*: one request of a session, under a number that the client has chosen, so that it can be
  withdrawn even if the reply is lost. Locks, reservations and `turns` each have their own.
* *Attempt*: of a session, the number of a connection. Of a job, one reservation.
* *Quota*: the operator's limit on the size of the objects. The *budget* is the lower of that and
  what the members can hold.
* *Image*: the records of one object in a snapshot. They are copied on write.
* *Packed*: kept in memory only as its image, until it is next used. Otherwise an object is
  *running*. Each member decides that for itself. (A *packed key* is a key as a table encodes it.)
* *Vacant*: a `Dict` of which only the watch history is left. It is outside the quota.
* *Settle*: to update the budget, the holdings and the indexes after an object has changed.
* *Void*: executed without any effect, because the log has overtaken what its sender knew.
"""
