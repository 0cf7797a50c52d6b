"""Commands for people: the umbrella `unisono` and what it offers.

Interface:   argument lists, terminals and exit statuses; to daemons through the client API.
Corosync:    corosync tools/; their drop-in names come to this package, too.
Invariants:  a command imports what it needs when it is called: start-up time is felt.
Must not:    imports the daemon or the simulator; these are reached by exec.
"""
