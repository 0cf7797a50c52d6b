"""The replication protocol, which keeps a state identical on all members of a process group.

Interface:   `replica.ReplicaCore`: the group's events in, messages out; of a `State`.
             `replicated_object.Replicated`: objects whose commands run in all copies.
Invariants:  equal states apply equal operations in equal order; an operation counts once, however
             often it is sent; without quorum no operation counts and no state is trusted; an empty
             state is a new one only when nobody is missing who could have another.
Must not:    call an operation certain before the group's `commit` has.
See also:    `unisono.replicated._aio.replica` runs it;
             corosync exec/sync.c stops its services meanwhile, too.
"""
