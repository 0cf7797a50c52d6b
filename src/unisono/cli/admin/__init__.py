"""`unisono admin`: inspect, back up and repair a replicated log, and change its voters.

The log may be that of the store, of the AIS services or of an application. `command` implements the
verbs, and `requests` sends their requests to a running member.
"""
