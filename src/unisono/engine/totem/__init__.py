"""The Totem single ring protocol as a sans-I/O state machine.

`Totem` consumes datagrams and produces totally ordered messages and membership changes. It speaks
Corosync 3's variant (exec/totemsrp.c, totempg.c) of Amir et al., "The Totem Single-Ring Ordering
and Membership Protocol", ACM TOCS 1995. Section numbers below are those of the authors' copy on
Corosync's site. This package uses no sockets, clocks, randomness or logging.

The caller must execute drained effects in order, feed their results back, and drain until no
effects remain before it passes in the next datagram.

States
------

A token circulates among the members of a ring, and only its holder may number and send messages.
When the ring breaks, the nodes agree on a new one and settle the old one's messages::

    STARTING --> GATHER ---------> COMMIT ---------> RECOVERY ---------> OPERATIONAL
                 ^  ^   consensus    |    commit token   |     all have       |
                 |  |                |    is complete    |     old messages   |
                 +--+----------------+-------------------+--------------------+
       proposal changes      token lost, join received, member down, ...

Any state leads to LEFT when the node leaves. `ring.TABLE` has every transition, and `membership`
has a class for each state, with the data that exists only in it. An operational ring begins with
the services' *sync*, and carries application messages only afterwards.

Invariants
----------

1. A sequence number names one message of its ring. Only the next token of the current ring starts a
   visit (`TokenIntake.on_token`, `Ordering.is_next`), and a ring gets one token
   (`Recovery.first_token`). While the token is held, at most one member has the right to send
   (`Loans.accept`), and no visit starts until a recall has ended that right (`Loans.on_token`).
2. Messages are delivered in sequence. A safe one waits until every member has it
   (`Delivery.deliver`) or the ring ends (`Delivery.deliver_transitional`). None is discarded while
   a member may request it (`Ordering.visit`).
3. A ring ID names one membership, even across crashes (`ring_sequence`). A node commits only to its
   own proposal, under a higher ring ID than any before (`CommitTokens.is_acceptable`).
4. Members that move together from one ring to the next deliver the same messages of the old ring
   (`recovery`), and deliver them before the new configuration (`Installation`).
5. Gather ends, because the proc and failed sets only grow, but for one exception (`gather`).
6. A node joins no quorate ring while a node outside it may hold a lease that rests on its promise
   (`Gather.pass_gate`, `leases`). A node whose lease has ended stops reporting quorum
   (`Totem.has_lease`). Nothing that has waited through a pause renews one (`pause`).

`Totem.check_invariants` asserts that the parts agree with the state. The simulator checks the
properties in docs/reference/properties.md.

The modules
-----------

* `machine` is the interface, and connects the parts. They share `context` and `membership`.
* Forming rings: `admission` screens the input, and `ring` makes the transitions. It uses `gather`,
  `commit`, `recovery`, `installation` and `departure`.
* A visit: `token_intake` checks the token, `token_visit` runs the visit, and `ordering` does its
  work. `token_hold` then keeps the token, or `token_sender` passes it on. `flow_control` limits
  the packets that a node sends meanwhile, and `congestion` the bytes. `token_requests` gets the
  token moving again, or asks for a loan.
* A message: `send_queues` and `totempg` pack it, `reception` puts it into a `sort_queue`, and
  `delivery` hands it over. If it is lost, `gaps` requests it and `retransmission` answers.

Departures from the paper
-------------------------

Those marked (C) are Corosync's too. Most of the others apply only without Corosync members.

* 5: an idle token is held instead of circulating (C), and by the last sender (`token_hold`). A busy
  one may wait for more messages (`batching`), or carry them (`cargo`). On a small ring it keeps
  moving for a while only if the sender keeps changing (`turns`). On a larger one, the right to
  send is lent to the member that asks, while the token stays (`loans`).
* 5.2: a gap is requested only after several visits (C), and then with back-off (`gaps`). Members
  take turns to answer (`retransmission`), in pieces if need be (`slices`).
* 5.2: a message may become safe without two rotations (`acknowledgements`). Corosync members
  deliver safe messages as agreed ones.
* 5.2: only a token, and no message, cancels the token's retransmission (C). Its timeout follows the
  rotation time while a member is waiting (`token_sender`).
* 6.1: ring sequence numbers are reserved on disk in advance (`ring_sequence`).
* 6.2: a silent ring announces itself (C, `merge_detect`), and a node can leave (C, `departure`).
* 6.2.2: only the node that fails to receive declares that, as in figure 3 but not in the text (C).
  It then forms a ring of its own. A starting node begins in gather (C), but its first ring is still
  its own unless it has another candidate by the time of its first join.
* 6.2.2: a stale join does not break a ring (C, `admission`), and neither does a node that keeps
  failing to join (`joins`). Not every failed set is adopted (C, `Gather.merge`).
* 6.2.2: a health monitor can have nodes declared failed, and can take that back (`excluded_nodes`).
  The commit token waits for leases (`leases`), since the paper has no notion of quorum.
* 7.2: high_ring_delivered is not used (C). A safe message that another member delivered on the old
  ring, but that was not yet known to be safe here, is delivered in the transitional configuration.
  That configuration has the new ring's ID (C).
* 8.2: the fair share is computed from my_pbl instead of my_tbl (C). A congestion window limits the
  bytes as well (`congestion`).

Words
-----

* *aru*: "all received up to"; the sequence number up to which there is no gap.
* *Visit*: the processing of the token at one member. A *rotation* is one visit to each.
* *Packet* or *frame*: what gets one sequence number. It has several messages, or part of one.
* *Burst*: the new packets of one visit, and of the hold that follows it.
* *Safe point*: the sequence number up to which every member is known to have every message. A
  message that asks for safe delivery is *unsafe* until the safe point reaches it.
* *Candidates*: the members of the ring that a node proposes, which are its proc set without its
  failed set. The *representative* is the one with the lowest ID.
* *Foreign message*: a message of another ring.
* *Installed*: said of a ring whose regular configuration this node has delivered. The ring is still
  *installing* until the token shows that all members have (`Membership.is_installing`).
* *Incarnation*: one run of a node's daemon.

`leases`, `loans` and `excluded_nodes` define their own words.
"""

from unisono.engine.totem.context import Input, State
from unisono.engine.totem.machine import Reconfigure, Start, Totem
from unisono.engine.totem.ring import TABLE

__all__ = ["TABLE", "Input", "Reconfigure", "Start", "State", "Totem"]
