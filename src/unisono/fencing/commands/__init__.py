"""The `unisono fence` command, which controls VMs interactively and diagnoses fencing.

It uses the agent's transports and options. After a power operation it queries the VM again and
reports the state that it observed.
"""
