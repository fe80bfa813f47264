#!/bin/bash
# Measures what one namespace keeps while another floods a secured cluster of 3 nodes on loopback.
# Usage: tests/fairness.sh DTASK_BINARY. It needs python3 and the ports PORT+1 to PORT+6.
set -euo pipefail
dtask=$(realpath "${1:?usage: tests/fairness.sh DTASK_BINARY}")
port=${PORT:-17300}
# The number of tasks in the runs that measure throughput, and in those that measure latency.
tasks=${TASKS:-100000}
singles=${SINGLES:-1000}
dir=$(mktemp -d)
trap 'kill -KILL $(jobs -p) 2>/dev/null; wait 2>/dev/null; rm -rf "$dir"' EXIT
cd "$dir"

"$dtask" cluster key key >/dev/null 2>&1
peers=1=127.0.0.1:$((port + 1)),2=127.0.0.1:$((port + 2)),3=127.0.0.1:$((port + 3))
for id in 1 2 3; do
  "$dtask" serve --id $id --data data$id --grpc 127.0.0.1:$((port + id)) \
    --http 127.0.0.1:$((port + 3 + id)) --peer "$peers" --cluster-key key --history none \
    --log error &
done
sleep 5
admin() {
  "$dtask" "$@" --server 127.0.0.1:$((port + 1)) --cluster-key key >/dev/null
}
# The flood's worker may fall behind, which must not end the flood.
admin cluster settings --namespace-quota 2GiB
for name in flood other; do
  for role in submit worker; do
    admin token create $name-$role --role $role --namespace $name --out $name-$role
  done
  "$dtask" work --access $name-worker --noop bench --slots 4000 --log error &
done

measure() {
  # With --waiting, the run does not spend the flood's time on reading its tasks back.
  "$dtask" bench --access other-submit -o json --tasks "$singles" --rate 200 --waiting \
    >"singles-$1"
  "$dtask" bench --access other-submit -o json --tasks "$tasks" --batch 100 >"batches-$1"
}
measure alone
"$dtask" bench --access flood-submit --tasks 3000000 --batch 1000 --clients 32 >/dev/null &
flood=$!
sleep 2
measure flooded
if ! kill $flood; then
  echo "the flood ended before the measurement did; lower TASKS or SINGLES" >&2
  exit 1
fi

python3 - <<'PYTHON'
import json

def both(name):
    return [json.load(open(f"{name}-{load}")) for load in ("alone", "flooded")]

for quantile in ("p50", "p99"):
    alone, flooded = (run["submit_ms"][quantile] for run in both("singles"))
    print(f"single submits, {quantile}: {alone:.1f} ms alone, {flooded:.1f} ms flooded,",
          f"ratio {flooded / alone:.1f}")
alone, flooded = (run["submitted_per_s"] for run in both("batches"))
print(f"batches: {alone:.0f} tasks/s alone, {flooded:.0f} flooded,",
      f"{flooded / (alone / 2):.2f} of its fair share (half)")
PYTHON
