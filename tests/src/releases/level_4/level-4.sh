# The handlers of the tasks at feature level 4. The first argument selects one. Like flows.sh, this
# script is copied into each archive.
set -e
self=data/level-4.sh
effect="sh data/flows.sh effect"

step() { dtask flow step "$1" -- $effect "$1"; }
undo() { dtask flow undo "$@" -- $effect "$1"; }

case $1 in
use-key) $effect "$DTASK_IDEMPOTENCY_KEY"; test -e upgraded ;;

released) undo refund; step charge; undo unhold; dtask flow release unhold; dtask flow event go ;;
repeated)
    for item in a b c; do
        dtask flow step item -- $effect $item
        if [ $item = b ]; then dtask flow event go; fi
    done ;;
identified)
    child=$(dtask flow start child -- sh -c "$effect \$DTASK_TASK_ID")
    dtask flow join "$child"
    dtask flow event go
    step "$(dtask flow id "$child")" ;;
retrying)
    step before
    dtask flow step flaky --retries 1 --retry-delay 5m -- sh $self use-key
    step after ;;
keyed)
    step before
    dtask flow step pay -- sh $self use-key
    step "$(dtask flow event early)" ;;
uncompensated)
    dtask flow undo refund --max-retries 0 -- sh data/flows.sh fail-until-upgraded refund
    step charge
    exit 9 ;;
*) echo "there is no handler $1" >&2; exit 2 ;;
esac
