#!/usr/bin/env bash
# Helm 4.2.0: a failed pre-rollback hook leaves the release pending, which blocks all later upgrades.
#
# A failed pre-upgrade hook marks its revision as failed, and the next upgrade proceeds. After a failed pre-rollback
# hook, the revision stays `pending-rollback` although Helm has exited. Another rollback ends that state.
# This needs root, for a network namespace. The cluster is only an API server, and the hook is a Pod that it rejects.
set -euo pipefail
folder=$(mktemp -d)
trap 'rm -rf "$folder"' EXIT
cd "$folder"
micromamba create -qy --override-channels -c conda-forge -p "$folder/env" kubernetes-helm=4.2.0 kubernetes-server=1.34.3 etcd=3.4.16
export PATH=$folder/env/bin:$PATH HOME=$folder KUBECONFIG=/dev/null
export HELM_KUBEAPISERVER=https://127.0.0.1:6443 HELM_KUBETOKEN=test HELM_KUBEINSECURE_SKIP_TLS_VERIFY=true

mkdir -p chart/templates
printf 'apiVersion: v2\nname: demo\nversion: 1.0.0\n' >chart/Chart.yaml
cat >chart/templates/hook.yaml <<'END'
apiVersion: v1
kind: Pod
metadata: {name: hook, annotations: {helm.sh/hook: {{ .Values.hook }} }}
spec: {containers: []}
END
echo test,admin,admin,system:masters >tokens
openssl ecparam -name prime256v1 -genkey -noout -out signing.key

seen=$(unshare --net --pid --fork bash <<'END'
ip link set lo up
etcd &>etcd.log &
kube-apiserver --etcd-servers=http://127.0.0.1:2379 --cert-dir=certificates --token-auth-file=tokens --advertise-address=192.0.2.1 \
  --service-account-issuer=test --service-account-key-file=signing.key --service-account-signing-key-file=signing.key &>api.log &
for _ in $(seq 120); do helm install demo chart --set hook=pre-rollback &>/dev/null && break; sleep 1; done
try() { helm "$@" &>/dev/null; echo -n "$? $(helm status demo | sed -n 's/^STATUS: //p'), "; }
try upgrade demo chart --set hook=pre-upgrade
try upgrade demo chart --set hook=test
try rollback demo 1
try upgrade demo chart --set hook=test
try rollback demo 3
END
)
echo "exit status and state after a failing upgrade, an upgrade, a failing rollback, an upgrade and a rollback: $seen"
[ "$seen" = '1 failed, 0 deployed, 1 pending-rollback, 1 pending-rollback, 0 deployed, ' ]
