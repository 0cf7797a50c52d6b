"""The codes of the reasons and warnings that release 0.6.0 sends as text alone.

Only this module may test the wording of our own messages. These phrases are that release's, so they
stay as they are when a message is reworded.
"""

from typing import Final

from unisono._base.conditions import Code

_PHRASES: Final = {
    "both nodes continued alone": Code.BOTH_WROTE,
    "to be fenced": Code.AWAITING_FENCING,
    "running without its data": Code.PEER_WITHOUT_DATA,
    "without their own intact data": Code.DATA_MISSING,
    "has lost its daemon": Code.DAEMON_LOST,
    "waiting for the ring daemon": Code.AWAITING_RING,
    "ring daemon was lost": Code.RING_LOST,
    "writes have stalled": Code.WRITES_STALLED,
    "has no quorum": Code.NO_QUORUM,
    "that ais.state_id names": Code.WRONG_STATE,
    "no majority": Code.NO_MAJORITY,
    "the cluster key is exposed": Code.KEY_EXPOSED,
    "set twice": Code.SET_TWICE,
    "did you mean": Code.NAME_MISSPELT,
    "belongs in section": Code.KEY_MISPLACED,
    "outside of any section": Code.KEY_MISPLACED,
    "the value is ignored": Code.VALUE_IGNORED,
    "duplicate value": Code.VALUE_DUPLICATE,
    "until the name resolves": Code.NAME_UNRESOLVED,
    "disabled because": Code.OPTION_DISABLED,
    "two partitions": Code.QUORUM_UNSAFE,
    "not in the nodelist": Code.NODE_UNLISTED,
    "unknown message type '": Code.PROTOCOL_MISMATCH,
}
"""A text that has several of them gets the first."""


def recognize(text: str) -> Code:
    """Return the code of a text, or `OTHER` if no tool treats it specially."""
    return next((code for phrase, code in _PHRASES.items() if phrase in text), Code.OTHER)
