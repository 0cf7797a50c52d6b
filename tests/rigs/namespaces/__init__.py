"""The rig for hosts in Linux namespaces, which needs root.

Most tests want a ring of real daemons, and get one from the fixture `make_lab`:

    lab = make_lab("cuc")  # Corosync on hosts 1 and 3, Unisono on host 2
    lab.form()
    lab.network.partition(3)
    lab.wait_views([1, 2])

Anything else starts from a bare network. Closing it kills the processes from `start`:

    with closing(Network(2)) as network:
        server = network.host(1).start("server", log=log)
        wait_for_log(server, log, "ready")
        network.drop(1, "tcp dport 7000")
        assert network.host(2).run("client", "host1:7000").returncode == 1

`network` has the hosts, the switch and the faults; `tests.rigs.processes.programs` has the waits.
`ring` adds a daemon and a `cpg_client` to each host, configured by `conf` and `secure`. Two modules
offer heavier hosts: a `machine` has its own /etc and can lose power, and a `container` boots Debian
with systemd.

A set-up that concerns only one product belongs beside that product's tests.
"""
