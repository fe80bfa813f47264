# The handlers of the tasks at feature level 3. The first argument selects one. Each archive has its
# own copy of this script, because a journal can only be replayed by the code that wrote it.
set -e
self=data/flows.sh
# Children and compensations write to the file of the task that started them.
effects="data/effects/${DTASK_TASK_ID%%~*}"
effect="sh $self effect"

step() { dtask flow step "$1" -- $effect "$1"; }
undo() { dtask flow undo "$@" -- $effect "$1"; }

case $1 in
effect) echo "$2" | tee -a "$effects" ;;
fail) $effect "$2"; exit 3 ;;
hook) echo "$(cat)" >> "$effects" ;;
fail-until-upgraded) $effect "$2"; test -e upgraded ;;
hang-until-upgraded) $effect "$DTASK_IDEMPOTENCY_KEY"; test -e upgraded || exec sleep 600 ;;
ordered) echo "$DTASK_TASK_ID" >> data/effects/ordered; test -e upgraded ;;
iteration)
    step "month-$DTASK_STATE" >&2
    if [ "$DTASK_STATE" = "$2" ]; then dtask flow event go >&2; fi
    if [ "$DTASK_STATE" = 3 ]; then dtask flow done; fi
    echo $((DTASK_STATE + 1)) ;;

settled)
    built=$(step build)
    dtask flow step check --record-failure -- sh $self fail check || failed=$?
    dtask flow sleep nap 1ms
    approver=$(dtask flow event approval)
    dtask flow event never --timeout 1ms || late=$?
    if dtask flow changed scan; then branch=new; fi
    months=$(dtask flow loop month --from 2 -- sh $self iteration)
    child=$(dtask flow call child -- $effect child)
    dtask flow call broken --max-retries 0 -- sh $self fail broken || broken=$?
    items=$(printf 'a\nb\n' | dtask flow map items --key items -- $effect)
    winner=$(dtask flow first race --event stop fast -- $effect fast ';' \
        slow --queue held -- $effect slow)
    undo unused
    go=$(dtask flow event go)
    early=$(dtask flow event early)
    step "$(echo $built $failed $approver $late $branch $months $child $broken $items $winner \
        $go $early)" ;;
sleeping) step before; dtask flow sleep night 12h; step after ;;
looping) months=$(dtask flow loop month --from 1 -- sh $self iteration 2); step "next $months" ;;
calling) step before; got=$(dtask flow call child --durable -- sh $self waiting); step "got $got" ;;
waiting) step asked >&2; dtask flow event go ;;
mapping)
    items=$(printf 'a\nb\n' | dtask flow map items --queue held --key items -- $effect)
    step "$(echo got $items)" ;;
racing)
    step before
    winner=$(dtask flow first race --event go slow --queue unserved -- $effect slow)
    step "$(echo got $winner)" ;;
saga) undo refund; step charge; undo release; dtask flow event go ;;
compensating) undo refund; undo release --queue held; undo notify; step charge; exit 9 ;;
interrupted) step before; dtask flow step hang -- sh $self hang-until-upgraded; step after ;;
stuck | reset)
    step before
    dtask flow call child --max-retries 0 -- sh $self fail-until-upgraded child
    step after ;;
*) echo "there is no handler $1" >&2; exit 2 ;;
esac
