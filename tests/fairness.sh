#!/bin/bash
# Measures what one namespace keeps while another floods its secured cluster of 3 nodes on loopback.
# As a control, the same flood also runs against a twin cluster, where it competes only for the CPU.
# Usage: tests/fairness.sh DTASK_BINARY. It needs python3 and the ports PORT+1 to PORT+16.
set -euo pipefail
dtask=$(realpath "${1:?usage: tests/fairness.sh DTASK_BINARY}")
port=${PORT:-17300}
# The number of tasks in the runs that measure throughput, and in those that measure latency.
tasks=${TASKS:-100000}
singles=${SINGLES:-5000}
dir=$(mktemp -d)
trap 'kill -KILL $(jobs -p) 2>/dev/null; wait 2>/dev/null; rm -rf "$dir"' EXIT
cd "$dir"
"$dtask" cluster key key >/dev/null 2>&1

# Starts a cluster with this name at these ports, and a worker for each of the named namespaces.
start_cluster() {
  local cluster=$1 base=$2 id name role
  local peers=1=127.0.0.1:$((base + 1)),2=127.0.0.1:$((base + 2)),3=127.0.0.1:$((base + 3))
  local admin=(--server "127.0.0.1:$((base + 1))" --cluster-key key)
  for id in 1 2 3; do
    "$dtask" serve --id $id --data "$cluster$id" --grpc 127.0.0.1:$((base + id)) \
      --http 127.0.0.1:$((base + 3 + id)) --peer "$peers" --cluster-key key --history none \
      --log error &
  done
  sleep 5
  # The flood's worker may fall behind, which must not end the flood.
  "$dtask" cluster settings --namespace-quota 4GiB "${admin[@]}" >/dev/null
  for name in "${@:3}"; do
    for role in submit worker; do
      "$dtask" token create "$name-$role" --role $role --namespace "$name" \
        --out "$cluster-$name-$role" "${admin[@]}" >/dev/null
    done
    "$dtask" work --access "$cluster-$name-worker" --noop bench --slots 4000 --log error &
  done
}

# Measures the other namespace of the cluster `own`, while the named cluster is flooded.
measure() {
  "$dtask" bench --access "$1-flood-submit" --tasks 10000000 --batch 1000 --clients 32 >/dev/null &
  local flood=$!
  sleep 2
  # With --waiting, the run does not spend the flood's time on reading its tasks back.
  "$dtask" bench --access own-other-submit -o json --tasks "$singles" --rate 500 --waiting \
    >"singles-$1"
  "$dtask" bench --access own-other-submit -o json --tasks "$tasks" --batch 100 >"batches-$1"
  if ! kill $flood; then
    echo "the flood ended before the measurement did; lower TASKS or SINGLES" >&2
    exit 1
  fi
}

start_cluster twin $((port + 10)) flood
mapfile -t twin < <(jobs -p)
start_cluster own "$port" flood other
"$dtask" bench --access own-other-submit -o json --tasks "$tasks" --batch 100 >batches-alone
measure twin
kill -KILL "${twin[@]}"
wait "${twin[@]}" 2>/dev/null || true
measure own

python3 - <<'PYTHON'
import json

def read(name):
    return json.load(open(name))

for quantile in ("p50", "p99"):
    twin, own = (read(f"singles-{cluster}")["submit_ms"][quantile] for cluster in ("twin", "own"))
    print(f"single submits, {quantile}: {twin:.1f} ms beside a flooded twin, {own:.1f} ms flooded,",
          f"ratio {own / twin:.1f}")
alone, flooded = (read(f"batches-{load}")["submitted_per_s"] for load in ("alone", "own"))
print(f"batches: {alone:.0f} tasks/s alone, {flooded:.0f} flooded,",
      f"{flooded / (alone / 2):.2f} of its fair share (half)")
PYTHON
