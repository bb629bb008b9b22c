# NAME NAMESPACE HASH: replaces the outdated pods of a StatefulSet one at a time, while its annotation has that hash.
# The file $DONE exists while all pods are up to date and ready. The directory $ACCOUNT has the token and the API's certificate.
name=$1 namespace=$2 hash=$3
# Kubernetes promises a valid certificate only for this host, which may be an IPv6 address.
case $KUBERNETES_SERVICE_HOST in
*:*) server="https://[$KUBERNETES_SERVICE_HOST]:$KUBERNETES_SERVICE_PORT" ;;
*) server="https://$KUBERNETES_SERVICE_HOST:$KUBERNETES_SERVICE_PORT" ;;
esac
pods=$server/api/v1/namespaces/$namespace/pods

api() {
    echo "Authorization: Bearer $(cat "$ACCOUNT/token")" |
        curl --silent --show-error --fail-with-body --max-time 10 --cacert "$ACCOUNT/ca.crt" \
            --header @- --header 'Content-Type: application/json' "$@"
}

# HASH: prints `done`, `wait REASON` or `update REPLICAS REVISION`.
read_state() {
    api "$server/apis/apps/v1/namespaces/$namespace/statefulsets/$name" | jq -r --arg hash "$1" '
        .spec.replicas as $count
        | if .kind == "Status" then "wait \(.message)"
          elif .metadata.annotations["carousel/pod-hash"] != $hash or .status.observedGeneration != .metadata.generation
            then "wait the StatefulSet is changing"
          elif .status.replicas != $count then "wait \(.status.replicas) pods exist instead of \($count)"
          elif all(.status.updatedReplicas, .status.readyReplicas; (. // 0) == $count) then "done"
          elif .spec.updateStrategy.type != "OnDelete" then "wait Kubernetes runs this update"
          else "update \($count) \(.status.updateRevision)" end'
}

# REPLICAS REVISION: prints `wait REASON`, `delete POD VERSION` or `evict POD UID`.
# An updated pod that is not ready stops everything, so that a bad update reaches only one pod.
choose_pod() {
    api "$pods/$name-[0-$(($1 - 1))]" | jq -rs --argjson count "$1" --arg revision "$2" '
        map(select(.kind == "Pod") | .metadata + {
            ready: any(.status.conditions[]?; .type == "Ready" and .status == "True"),
            outdated: (.metadata.labels["controller-revision-hash"] != $revision)})
        | reverse
        | first(
            (select(length != $count) | "wait only \(length) of \($count) pods can be read"),
            (.[] | select(.deletionTimestamp) | "wait \(.name) is stopping"),
            (.[] | select(.ready or .outdated | not) | "wait \(.name) is not ready"),
            (.[] | select(.ready | not) | "delete \(.name) \(.resourceVersion)"),
            (.[] | select(.outdated) | "evict \(.name) \(.uid)"),
            "wait the StatefulSet is changing")'
}

step() {
    set -- $(read_state "$hash")
    [ "$1" != update ] || set -- $(choose_pod "$2" "$3")
    if [ "$1" = done ]; then touch "$DONE"; else rm -f "$DONE"; fi
    case $1 in
    done) echo "all pods are up to date and ready" ;;
    wait) shift; echo "waiting: $*" ;;
    # The update may be what this pod needs. The API refuses if the pod has changed meanwhile, for example by becoming ready.
    delete) replace "$2" --request DELETE --data '{"preconditions": {"resourceVersion": "'"$3"'"}}' "$pods/$2" ;;
    # The disruption budget also counts pods that others evict at the same moment.
    evict) replace "$2" "$pods/$2/eviction" --data '{"apiVersion": "policy/v1", "kind": "Eviction",
        "metadata": {"name": "'"$2"'"}, "deleteOptions": {"preconditions": {"uid": "'"$3"'"}}}' ;;
    *) echo "waiting: cannot read the Kubernetes API" ;;
    esac
}

# POD CURL_ARGUMENT...
replace() {
    pod=$1
    shift
    if reply=$(api "$@"); then
        echo "replacing $pod"
    else
        echo "waiting: cannot replace $pod: $(printf %s "$reply" | jq -r .message)"
    fi
}

set -f
trap 'exit 0' TERM
if ! command -v curl >/dev/null || ! command -v jq >/dev/null; then
    echo "The image lacks curl or jq. Use an image that is built from packaging/Dockerfile." >&2
    exit 1
fi
while :; do
    report=$(step 2>&1)
    [ "$report" = "$reported" ] || echo "$report"
    reported=$report
    if [ -e "$DONE" ]; then pause=2; else pause=1; fi
    sleep $pause &
    wait
done
