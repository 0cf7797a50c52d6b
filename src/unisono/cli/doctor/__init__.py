"""`unisono doctor`: check this host's daemons and a member, and suggest a fix for each problem.

`command` is the entry point. `daemons` and `host_network` make the observations, and the `*_rules`
modules turn them into the findings that `report` defines. `ring_rules` runs the rules for unisonod,
which share the `evidence` from its status.
"""
