#!/bin/sh
# Replaces the outdated scheduler pods one at a time, without losing the quorum. Run it after
# `kubectl apply`. It is safe to interrupt and to repeat. See docs/operations/kubernetes.md.
set -eu

usage() {
    echo "usage: update.sh [NAMESPACE [SECONDS]]" >&2
    echo "SECONDS is how long to wait for each pod. The defaults are dtask and 900." >&2
    exit 2
}
namespace=${1:-dtask}
patience=${2:-900}
case $namespace in -*) usage ;; esac
case $patience in *[!0-9]*) usage ;; esac
[ $# -le 2 ] || usage

kube() {
    kubectl --namespace "$namespace" "$@"
}

# Whether the leader has heard from enough voters to do without one. Kubernetes needs about a minute
# to notice that a machine has failed, and until then its pod counts as ready.
voter_can_stop() {
    # The command also fails while the history database is down, so only its output counts.
    kube exec "$1" --container scheduler -- dtask cluster status -o json 2>&1 |
        grep -q '"spare": *[1-9]'
}

# The API server refuses an eviction that the disruption budget does not allow, even if a node drain
# asks at the same time. The uid protects a pod that has been replaced since it was listed.
evict() {
    printf '{"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": "%s"},
        "deleteOptions": {"preconditions": {"uid": "%s"}}}' "$1" "$2" |
        kube create --raw "/api/v1/namespaces/$namespace/pods/$1/eviction" --filename - 2>&1
}

# Evicts a pod, or sets `obstacle` to the reason why none can be evicted. Exits when all are updated.
step() {
    obstacle=
    fields='{.metadata.generation},{.status.observedGeneration},{.spec.replicas}'
    fields="$fields,{.status.availableReplicas},{.status.updateRevision}"
    status=$(kube get statefulset dtask -o jsonpath="$fields")
    IFS=, read -r generation observed replicas available wanted <<END
$status
END
    if [ "$generation" != "$observed" ]; then
        obstacle="the StatefulSet controller has not seen the change"
        return
    fi
    fields='{.metadata.name},{.metadata.uid},{.metadata.labels.controller-revision-hash}'
    fields="$fields,{.status.conditions[?(@.type==\"Ready\")].status},{.metadata.deletionTimestamp}"
    pods=$(kube get pods -l app.kubernetes.io/name=dtask,app.kubernetes.io/component=scheduler \
        -o jsonpath="{range .items[*]}$fields{\"\\n\"}{end}")
    count=0 unready= stopping= next= next_is_ready=
    for pod in $pods; do
        IFS=, read -r name uid revision ready deleted <<END
$pod
END
        count=$((count + 1))
        [ -z "$deleted" ] || stopping=$name
        [ "$ready" = True ] || unready="$unready $name"
        # An unready pod goes first, because the update may repair it.
        if [ "$revision" != "$wanted" ] && { [ -z "$next" ] || [ "$next_is_ready" = True ]; }; then
            next=$name next_uid=$uid next_is_ready=$ready
        fi
    done
    if [ -n "$stopping" ]; then
        obstacle="$stopping is stopping"
    elif [ "$count" != "$replicas" ]; then
        obstacle="$count pods exist instead of $replicas"
    elif [ -n "$unready" ] && { [ -z "$next" ] || [ "$next_is_ready" = True ]; }; then
        obstacle="not ready:$unready"
    elif [ -z "$unready" ] && [ "$available" != "$replicas" ]; then
        obstacle="a pod has been ready for less than minReadySeconds"
    elif [ -z "$next" ]; then
        echo "all $replicas schedulers are up to date and ready"
        exit 0
    elif [ "$next_is_ready" = True ] && ! voter_can_stop "$next"; then
        obstacle="\`dtask cluster status\` in $next does not show that a voter can fail"
    elif ! answer=$(evict "$next" "$next_uid"); then
        obstacle="cannot evict $next: $answer"
    fi
}

shown= since=$(date +%s)
while :; do
    step
    if [ -z "$obstacle" ]; then
        echo "replacing $next"
        since=$(date +%s)
    elif [ $(($(date +%s) - since)) -gt "$patience" ]; then
        echo "error: gave up after $patience s: $obstacle" >&2
        echo "correct the cause, and run this script again" >&2
        exit 1
    elif [ "$obstacle" != "$shown" ]; then
        echo "waiting: $obstacle"
    fi
    shown=$obstacle
    sleep 2
done
