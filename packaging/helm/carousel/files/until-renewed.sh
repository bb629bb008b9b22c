# COMMAND...: runs the command until its certificates change, because cluster-admin reads them only at its start.
# Kubernetes then restarts the container.
loaded=$(cksum "$CAROUSEL_CERT" "$CAROUSEL_CACERT")
"$@" &
child=$!
trap 'kill $child; wait $child; exit' TERM
while kill -0 $child 2>/dev/null; do
    if [ "$(cksum "$CAROUSEL_CERT" "$CAROUSEL_CACERT")" != "$loaded" ]; then
        echo "restarting to load the renewed certificates"
        kill $child
        break
    fi
    sleep 5 &
    wait $!
done
wait $child
