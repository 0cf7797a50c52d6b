"""The member's end of the connections of remote clients."""
