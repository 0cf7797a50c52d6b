"""The `unisono` command, and those of its subcommands that span several products.

A command that talks to one product is in that product's `commands`; `main.py` lists them all.
Commands reach the daemons through the client API. They never import a daemon or the simulator,
which they start with exec instead. Each command imports its dependencies only when it runs, to keep
start-up fast.
"""
