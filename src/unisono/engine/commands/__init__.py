"""The commands that need only the engine.

`group_send`, `group_listen`, `keygen` and `reload` are subcommands of `unisono`. The other commands
are drop-in replacements for the programs in Corosync's tools/ directory. Their options, output and
exit statuses follow the originals, such as corosync-cmapctl(8). These tools use libqb IPC, so they
work with both unisonod and Corosync. They print only what the daemon has reported, and exit with 0
only if the result is complete.

`TOOLS` in `unisono.cli.main` maps program names to the modules, each of which defines `parser()`
and `run(arguments)`. Scripts call these tools in loops, so they must not import the dependencies of
the other commands.
"""
