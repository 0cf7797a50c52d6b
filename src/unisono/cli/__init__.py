"""The `unisono` command, and those of its subcommands that span several products.

A command that talks to one product is in that product; `main` lists them all. Three of the
stand-ins for Corosync's tools are here because they need more than the engine: `recorder` prints a
blackbox, `vote_simulator` starts the simulator, and `links` installs the names of all tools and
fence agents. `target`, `health` and `events` are what the commands that observe a cluster share.

Commands reach the daemons through the client API. They never import a daemon or the simulator,
which they start with exec instead. Each command is imported only when it runs, to keep start-up
fast.
"""
