"""The grammar of corosync.conf(5), which all daemons' files share, and the logging section."""
