"""Corosync's tools under their own names: same options, same output, same exit status.

Interface:   `TOOLS` of `cli.main` names them; each module has `parser()` and `run(arguments)`.
Corosync:    corosync tools/; man pages corosync-cmapctl(8), -cfgtool(8), -quorumtool(8), ...
Invariants:  they speak libqb's IPC, so that they serve our daemon and a stock Corosync alike;
             nothing is printed that the daemon did not say; status 0 means a true answer.
Must not:    imports what the umbrella's other commands need: these tools run in loops.
"""
