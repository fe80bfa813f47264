// Runs the function of a task: its payload as a value, and whatever it returns or throws as an ending.
import type { Blobs } from '../blobs/blobs.js';
import { checkLoaded, referenceIn } from '../blobs/references.js';
import type { Calls } from '../calls.js';
import { callsOf } from '../client.js';
import { Fail } from '../errors.js';
import { parseInput } from '../input.js';
import { execute, withRegistered, type Middleware } from '../middleware.js';
import { isHook, outcomeOf, type HookPayload } from '../outcome.js';
import { encodeResult } from '../results.js';
import type { Context, Runnable } from '../task.js';
import { passedIn } from '../upstreams.js';
import { parse, type Parsed } from '../values.js';
import { forEachLimited } from '../waiting.js';
import type { Attempt } from './attempt.js';
import type { Replay } from './durable/replay.js';
import type { Scope } from './scope.js';
import { describeThrown } from './thrown.js';

/** How a function ended. */
export interface Ending {
  output: Buffer;
  /** What went wrong, if something did. */
  error?: string;
  errorClass?: string | undefined;
  /** The delay that the handler has chosen for its retry, in milliseconds. */
  retryAfter?: number | undefined;
  /** The thrown error with its stack, for the worker's log. */
  stack?: string | undefined;
  /** Another attempt is pointless. */
  isFinal: boolean;
  /** It asks to be run again after so many milliseconds. */
  againAfter?: number;
  /** The full name of the pending entry that a durable function waits for. */
  awaits?: string[];
  /** The code of a durable function does not match its journal, and `error` says how. */
  diverged?: true;
}

const NOTHING = Buffer.alloc(0);
/** Such a cluster would, for example, record a `release` but still run the compensation. */
const LEVEL_TOO_LOW =
  'this worker cannot run a durable function, because the cluster is below feature level 4; upgrade all nodes';

export async function invoke(
  task: Runnable,
  context: Context,
  scope: Scope,
  middleware: readonly Middleware[],
  /** The connections with which a hook that has no client of its own fetches large values. */
  calls: () => Calls,
  blobs: Blobs,
  /** Present if the assignment has a journal. */
  replay?: Replay,
): Promise<Ending> {
  // An input that does not fit is retried, because another worker for this type may be able to read it.
  let isInputUnfit = false;
  const handler = async () => {
    const { assignment } = scope.attempt;
    if (!task.durable !== !replay) throw mismatch(task);
    isInputUnfit = true;
    if (replay && !assignment.storesErrorClass) throw new Error(LEVEL_TOO_LOW);
    // A durable function must not be able to catch the failure of a store, which a replay would not repeat.
    for (const { value } of assignment.journal?.entries ?? []) checkLoaded(value);
    const json = read(assignment.payload);
    let input = json.value;
    if (isHook(assignment)) {
      const reader = () => (task.client ? callsOf(task.client) : calls());
      input = await outcomeOf(input as HookPayload, reader, blobs, context);
    } else if (task.schema) {
      input = await parseInput({ type: task.type, name: 'input' }, task.schema, json);
    }
    isInputUnfit = false;
    return await (replay ? replay.run(task.durable!, input, context) : task.run(input, context));
  };
  const guard = () => scope.guard(handler, task.retryRules);
  const guarded = replay ? () => replay.untilHalt(guard) : guard;
  try {
    if (blobs.store) await loadValues(scope.attempt, blobs);
    const result = await scope.run(() => execute(withRegistered(middleware), context, guarded));
    if (scope.failure) throw scope.failure;
    const output = encodeResult(result);
    return { output: blobs.takes(output) ? await blobs.put(output, context.signal) : output, isFinal: false };
  } catch (error) {
    const { message, details, againAfter, ...others } = describeThrown(
      error,
      isInputUnfit ? {} : task.retryRules,
    );
    if (againAfter !== undefined) return { output: NOTHING, isFinal: false, againAfter };
    context.log(details);
    return { output: NOTHING, error: message, ...others };
  } finally {
    replay?.close();
    scope.end();
  }
}

/** Replaces the references in an assignment. A value that cannot be loaded throws when it is read. */
async function loadValues(attempt: Attempt, blobs: Blobs): Promise<void> {
  const { assignment } = attempt;
  const loaded = (attempt.upstreams = new Map<string, Uint8Array>());
  const wanted: [bytes: Uint8Array, set: (value: Uint8Array) => unknown][] = [];
  const want = (...entry: (typeof wanted)[number]) => referenceIn(entry[0]) && wanted.push(entry);
  want(assignment.payload, (value) => (assignment.payload = value));
  for (const entry of assignment.journal?.entries ?? []) want(entry.value, (value) => (entry.value = value));
  for (const [name, { output }] of passedIn(assignment.upstreams))
    want(Buffer.from(output ?? ''), (value) => loaded.set(name, value));
  await forEachLimited(wanted, async ([bytes, set]) => set(await blobs.load(bytes, attempt.signal)));
}

function mismatch({ type, durable }: Runnable): Fail {
  return new Fail(
    durable
      ? `${type} is a durable function, but the task is not durable; submit the result of durable(), ` +
          'or use `dtask submit --durable`. It cannot be a hook or a workflow step'
      : `the task is durable, but ${type} is a plain function; define it with durable(), or submit it without \`durable\``,
  );
}

function read(payload: Uint8Array): Parsed {
  checkLoaded(payload);
  try {
    return parse(payload);
  } catch (error) {
    throw new Error(`the payload is not valid JSON: ${String(error)}`);
  }
}
