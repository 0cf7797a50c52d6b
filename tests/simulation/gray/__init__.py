"""Gray failures: nodes and links that are slow, lossy or partly reachable rather than dead.

See Huang et al., "Gray Failure: The Achilles' Heel of Cloud-Scale Systems", HotOS 2017. Tests use
this package as follows:

    cluster = gray_cluster(5, Deployment("knet", failover_ms=400))
    cluster.form()
    cluster.degrade("delay 3 3000 out")
    cluster.wait(60)
    report = cluster.meter.report(NodeId(1))
    assert report.quorum_losses == 0 and report.longest_gap_ns < SECOND

`parse_fault` documents the faults. The checkers run throughout and raise `Violation`.
"""
