"""The grammar of corosync.conf(5), which the files of all daemons share, and the logging section."""
