"""Mutants of packing, fragmentation and reassembly."""

from typing import Final

from tests.mutants.mutant import Mutant
from unisono._engine.totem.delivery import Delivery
from unisono._engine.totem.ordering import Ordering
from unisono._engine.totem.totempg_assembly import Assembler
from unisono._engine.totem.totempg_send import SendQueue, _QueuedMessage

PACKING: Final = (
    Mutant(
        "fragment-one-byte-late",
        "A later fragment begins one byte late and ends one byte late.",
        _QueuedMessage,
        "slice",
        "[start - prefix_length : end - prefix_length]",
        "[start - prefix_length + 1 : end - prefix_length + 1]",
    ),
    Mutant(
        "exact-fit-is-lost",
        "A message that fills what is left of a packet exactly is taken off the queue, not sent.",
        SendQueue,
        "next_packet",
        "        safe = safe or message.safe\n",
        "        if lengths and space == end - offset + LENGTH_BYTES:\n"
        "            break\n"
        "        safe = safe or message.safe\n",
    ),
    Mutant(
        "fragment-number-is-one",
        "Every continuation says that it continues fragment one.",
        SendQueue,
        "next_packet",
        "continuation = self._fragment",
        "continuation = min(1, self._fragment)",
    ),
    Mutant(
        "fragment-number-zero",
        "Fragment numbers wrap to zero, which says that nothing follows.",
        SendQueue,
        "next_packet",
        "self._fragment % FRAGMENT_NUMBER_MAX + 1",
        "(self._fragment + 1) % (FRAGMENT_NUMBER_MAX + 1)",
    ),
    Mutant(
        "half-a-message-for-joiners",
        "A message begun on the old ring goes on in the new one, also on an all-Unisono ring.",
        Ordering,
        "sync_finished",
        "self.queue.restart_partial()",
        "pass",
    ),
    Mutant(
        "own-packet-opened-twice",
        "An own packet is handed out from memory, and then once more through reassembly.",
        Delivery,
        "_unpack",
        "        return\n    assembler",
        "    assembler",
    ),
    Mutant(
        "own-packet-backwards",
        "The messages of an own packet are handed out in the wrong order.",
        Delivery,
        "_unpack",
        "in message.complete:",
        "in message.complete[::-1]:",
    ),
    Mutant(
        "one-buffer-for-sync",
        "Synchronisation has no reassembly buffers of its own.",
        Delivery,
        "_install",
        "self.assembler = self._sync",
        "pass",
    ),
    Mutant(
        "normal-buffers-cleared",
        "The normal buffers are emptied at each configuration, though their senders go on.",
        Delivery,
        "_install",
        "self._sync.clear()",
        "self._normal.clear()",
    ),
    Mutant(
        "one-buffer-for-all-senders",
        "A continuation is added to whatever message is unfinished, whoever sent it.",
        Assembler,
        "accept",
        "self.partial.pop(origin, None)",
        "self.partial.popitem()[1] if self.partial else None",
    ),
    Mutant(
        "old-beginning-is-kept",
        "A message that begins anew is put behind the beginning that came before.",
        Assembler,
        "accept",
        "        self.orphans += 1\n        partial = None\n    if fragmented:",
        "        self.orphans += 1\n    if fragmented:",
    ),
)
