"""A Kubernetes cluster with RBAC, DNS and volumes, whose nodes share one sandbox."""

import json
import secrets
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Final, NamedTuple

from tests.rigs.containers.docker import PAUSE, image_archive
from tests.rigs.containers.sandbox import Sandbox, sandbox

NODES: Final = ("node1", "node2", "node3")


class Family(NamedTuple):
    """The addresses of one IP family. `{}` stands for the number of a host."""

    host: str
    api_service: str
    services: str
    pods: str
    everywhere: str

    @property
    def control_plane(self) -> str:
        return self.host.format(1)


IPV4: Final = Family("10.99.0.{}", "10.96.0.1", "10.96.0.0/16", "10.244.{}.0/24", "0.0.0.0/0")
IPV6: Final = Family("fd99::{}", "fd96::1", "fd96::/112", "fd44:{}::/64", "::/0")
VOLUMES: Final = 64
"""A volume is not reused after its claim has been deleted."""
LOCAL_VOLUMES: Final = 16
"""For each node."""
LOCAL_CLASS: Final = {
    "apiVersion": "storage.k8s.io/v1",
    "kind": "StorageClass",
    "metadata": {"name": "local"},
    "provisioner": "kubernetes.io/no-provisioner",
    "volumeBindingMode": "WaitForFirstConsumer",
}
COREFILE: Final = """
cluster.local {
    kubernetes {
        kubeconfig %s test
        ttl 30
    }
    cache 30
    loadbalance
}
. {
    template ANY ANY {
        rcode NXDOMAIN
    }
}
"""
"""The times are those of kubeadm."""
START_KUBELET: Final = """
hostname "$1"
mkdir -p /var/lib/kubelet
mount --bind "$2/kubelet" /var/lib/kubelet
mount --bind "$2/log" /var/log
mount --make-rshared /
for controller in /sys/fs/cgroup/*; do mkdir "$controller/$1"; done
echo 16384 >"/sys/fs/cgroup/cpu/$1/cpu.shares"  # or the control plane starves the pods
containerd --config "$2/containerd.toml" &
until ctr --address "/run/$1.sock" --namespace k8s.io images import "$4"; do sleep 0.5; done
until kubectl get --raw /readyz; do sleep 1; done
echo $$ >"$2/kubelet.pid"
exec kubelet --config "$2/kubelet.json" --kubeconfig "$KUBECONFIG" --node-ip "$3"
"""
CUT_POWER: Final = """
kill -STOP "$(cat "$1/kubelet.pid")"
find "/sys/fs/cgroup/pids/$1" -name cgroup.procs -exec cat {} + | xargs -r kill -KILL || true
"""


@contextmanager
def kubernetes(families: Sequence[Family] = (IPV4,)) -> Iterator[Sandbox]:
    """Provide a sandbox in which `kubectl` and `helm` administer a new cluster.

    Every node has the image `unisono:dev`. Claims without a storage class get a volume of up to
    100 GiB that honours `fsGroup` and that any node can mount; its files are in the sandbox's
    `directory`, below volumes/NAME. A volume of the class `local` belongs to the node of its first
    pod. Commands in the sandbox can reach the pods and resolve their full names. There is no
    kube-proxy, so only headless services and `kubernetes` itself work. Pods have an address in each
    of `families`, and services in the first.
    """
    images = image_archive()
    with sandbox("kubernetes") as box:
        (box.directory / "images.tar").symlink_to(images)
        box.run("ip", "link", "add", "control", "up", "type", "bridge")
        _add_addresses(box, [families[0].control_plane, families[0].api_service])
        _start_api_server(box, families)
        for number, name in enumerate(NODES, 1):
            _start_node(box, number, name, images, families)
        box.wait_for("kubectl", "get", "--raw", "/readyz")
        _start_controllers(box)
        _create_volumes(box)
        for name in NODES:
            _create_volumes(box, name)
        box.wait_for("kubectl", "get", "serviceaccount", "default")
        box.wait_for("kubectl", "wait", "--for=condition=Ready", "node", *NODES)
        yield box


@contextmanager
def dead_node(box: Sandbox, name: str) -> Iterator[None]:
    """Kill a node's pods and silence its kubelet during the block, without telling Kubernetes."""
    box.run("sh", "-ec", CUT_POWER, "sh", name)
    try:
        yield
    finally:
        box.run("kill", "-CONT", (box.directory / name / "kubelet.pid").read_text().strip())
        box.wait_for("kubectl", "wait", "--for=condition=Ready", "node", name)


@contextmanager
def added_node(box: Sandbox) -> Iterator[str]:
    """Provide the name of a further IPv4 node, which is removed with its pods after the block."""
    number = len([*box.directory.glob("node*/cni")]) + 1
    name = f"node{number}"
    _start_node(box, number, name, box.directory / "images.tar", (IPV4,))
    _create_volumes(box, name)
    box.wait_for("kubectl", "wait", "--for=condition=Ready", "node", name)
    try:
        yield name
    finally:
        box.run("sh", "-ec", f'{CUT_POWER} kill -KILL "$(cat "$1/kubelet.pid")"', "sh", name)
        box.run("kubectl", "delete", "node", name)


def _add_addresses(box: Sandbox, addresses: list[str]) -> None:
    for address in addresses:
        # On a bridge without ports, duplicate address detection would never end.
        box.run("ip", "address", "add", address, "dev", "control", *["nodad"] * (":" in address))


def _start_api_server(box: Sandbox, families: Sequence[Family]) -> None:
    """Start it on port 443 of every address, so that pods reach it at `api_service`."""
    address = families[0].control_plane
    home, token = box.directory, secrets.token_hex()
    (home / "tokens.csv").write_text(f"{token},admin,admin,system:masters\n")
    box.run("openssl", "ecparam", "-name", "prime256v1", "-genkey", "-noout", "-out", "signing.key")
    host = f"[{address}]" if ":" in address else address
    server = {"server": f"https://{host}", "insecure-skip-tls-verify": True}
    config = {
        "apiVersion": "v1",
        "kind": "Config",
        "clusters": [{"name": "test", "cluster": server}],
        "users": [{"name": "admin", "user": {"token": token}}],
        "contexts": [{"name": "test", "context": {"cluster": "test", "user": "admin"}}],
        "current-context": "test",
    }
    (home / "kubeconfig").touch(0o600)
    (home / "kubeconfig").write_text(json.dumps(config))
    box.variables["KUBECONFIG"] = str(home / "kubeconfig")
    box.serve("etcd", "etcd", "--data-dir=/run/etcd")
    box.serve(
        "apiserver",
        "kube-apiserver",
        f"--advertise-address={address}",
        "--authorization-mode=RBAC",
        "--cert-dir=certificates",
        "--etcd-servers=http://127.0.0.1:2379",
        "--kubelet-preferred-address-types=InternalIP",
        "--secure-port=443",
        "--service-account-issuer=https://kubernetes.default.svc",
        "--service-account-key-file=signing.key",
        "--service-account-signing-key-file=signing.key",
        f"--service-cluster-ip-range={','.join(each.services for each in families)}",
        "--token-auth-file=tokens.csv",
    )


def _start_controllers(box: Sandbox) -> None:
    kubeconfig = box.variables["KUBECONFIG"]
    common = f"--kubeconfig={kubeconfig}", "--leader-elect=false", "--secure-port=0"
    box.serve(
        "controllers",
        "kube-controller-manager",
        *common,
        "--root-ca-file=certificates/apiserver.crt",
        "--service-account-private-key-file=signing.key",
    )
    box.serve("scheduler", "kube-scheduler", *common)
    (box.directory / "Corefile").write_text(COREFILE % kubeconfig)
    box.serve("coredns", "coredns")
    search = b"search default.svc.cluster.local svc.cluster.local cluster.local\n"
    box.run("tee", "-a", "/etc/resolv.conf", stdin=search)


def _start_node(
    box: Sandbox, number: int, name: str, images: Path, families: Sequence[Family]
) -> None:
    home, addresses = box.directory / name, [each.host.format(10 + number) for each in families]
    for each in ("cni", "kubelet", "log"):
        (home / each).mkdir(parents=True)
    ipam = {
        "type": "host-local",
        "ranges": [[{"subnet": each.pods.format(number)}] for each in families],
        "routes": [{"dst": each.everywhere} for each in families],
    }
    bridge = {"type": "bridge", "bridge": name, "isGateway": True, "ipam": ipam}
    network = {"cniVersion": "1.0.0", "name": name, "plugins": [bridge]}
    (home / "cni" / "pods.conflist").write_text(json.dumps(network))
    (home / "containerd.toml").write_text(f"""
        version = 2
        root = "{home}/containerd"
        state = "/run/{name}"
        grpc.address = "/run/{name}.sock"
        [plugins."io.containerd.grpc.v1.cri"]
        cni = {{bin_dir = "/usr/lib/cni", conf_dir = "{home}/cni"}}
        disable_apparmor = true
        restrict_oom_score_adj = true
        sandbox_image = "docker.io/library/{PAUSE}"
        [plugins."io.containerd.internal.v1.opt"]
        path = "{home}/opt"
    """)
    kubelet = {
        "apiVersion": "kubelet.config.k8s.io/v1beta1",
        "kind": "KubeletConfiguration",
        "address": addresses[0],
        "authentication": {"anonymous": {"enabled": True}, "webhook": {"enabled": False}},
        "authorization": {"mode": "AlwaysAllow"},
        "clusterDNS": [families[0].control_plane],
        "clusterDomain": "cluster.local",
        "containerRuntimeEndpoint": f"unix:///run/{name}.sock",
        "resolvConf": "",
        # The nodes share a network namespace and a kernel.
        "cgroupRoot": f"/{name}",
        "enforceNodeAllocatable": [],
        "healthzPort": 0,
        "makeIPTablesUtilChains": False,
        "oomScoreAdj": 0,
        # The state of the host's disk and swap is no reason to evict pods or delete images.
        "evictionHard": {"memory.available": "100Mi"},
        "failSwapOn": False,
        "imageGCHighThresholdPercent": 100,
        "localStorageCapacityIsolation": False,
    }
    (home / "kubelet.json").write_text(json.dumps(kubelet))
    _add_addresses(box, addresses)
    shell = "unshare", "--mount", "--uts", "sh", "-ec", START_KUBELET, "sh"
    box.serve(name, *shell, name, home, ",".join(addresses), images)


def _create_volumes(box: Sandbox, node: str = "") -> None:
    """Create the local volumes of a node, or else those that any node can mount."""
    place = {"operator": "In", "values": [node]} if node else {"operator": "Exists"}
    term = {"matchExpressions": [{"key": "kubernetes.io/hostname", **place}]}
    items = [] if node else [LOCAL_CLASS]
    for number in range(LOCAL_VOLUMES if node else VOLUMES):
        path = box.directory / "volumes" / f"{node}volume{number}"
        (path / "lost+found").mkdir(0o700, parents=True)  # as on a new ext4 file system
        spec = {
            "accessModes": ["ReadWriteOnce"],
            "capacity": {"storage": "100Gi"},
            "local": {"path": str(path)},
            "nodeAffinity": {"required": {"nodeSelectorTerms": [term]}},
            "storageClassName": "local" if node else "",
        }
        kind = {"apiVersion": "v1", "kind": "PersistentVolume"}
        items.append({**kind, "metadata": {"name": path.name}, "spec": spec})
    listing = json.dumps({"apiVersion": "v1", "kind": "List", "items": items})
    box.run("kubectl", "create", "--validate=false", "-f", "-", stdin=listing.encode())
