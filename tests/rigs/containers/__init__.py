"""The rig for real Docker and Kubernetes, which needs root and cgroup v1, but no image registry.

Each context manager provides a `Sandbox`, which runs commands until the block ends:

    with kubernetes() as cluster:
        cluster.run("kubectl", "run", "member", f"--image={IMAGE}")
        cluster.wait_for("kubectl", "exec", "member", "--", "unisono", "admin", "ready")

    with docker() as host:
        host.run("docker", "load", "-i", image_archive())
        assert host.run("docker", "run", "-i", IMAGE, "cat", stdin=b"text").stdout == b"text"

`docker` builds the repository's Dockerfile on a stand-in for the official Python image, and
`kubernetes` loads the result into three nodes. `programs` fetches the servers and their clients.
Tests carry the `marks`, and find the servers' logs in build/containers.
"""
