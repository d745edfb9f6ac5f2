# Starts the node of one pod.
set -eu
umask 077
secret=/run/spanmq/secret
# Use a subfolder, because the volume's root belongs to another user and may hold lost+found.
data=/var/lib/spanmq/data

cat >/tmp/api-keys <<END
$SPANMQ_API_KEY:$SPANMQ_API_SECRET:administrator
$(cat $secret/metrics-key):$(cat $secret/metrics-secret):viewer:monitoring
END

# Pod 0 bootstraps the cluster. `cluster init` succeeds only when every pod reports that it has no
# cluster, so pod 0 does not create a second cluster after losing its volume.
if [ "${POD_NAME##*-}" = 0 ]; then
  until [ -e $data/addresses.json ]; do
    sleep 2
    [ ! -e $data/waiting.json ] || spanmq cluster init --data-dir $data || true
  done &
fi

# The kubelet replaces a renewed certificate in place. Send SIGHUP so that the node reloads it.
certificate=/run/spanmq/tls/tls.crt
if [ -e $certificate ]; then
  served=$(cat $certificate)
  while sleep 5; do
    current=$(cat $certificate) || continue
    [ "$current" = "$served" ] || kill -HUP $$
    served=$current
  done &
fi

exec spanmq start --config /etc/spanmq/spanmq.conf --data-dir $data \
  --node-name "spanmq@$POD_NAME.$POD_DOMAIN" \
  --join "$(cat /etc/spanmq/seeds)" --join-token file://$secret/cluster-secret
