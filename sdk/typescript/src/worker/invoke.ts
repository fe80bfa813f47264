// Runs the function of a task: its payload as a value, and whatever it returns or throws as an ending.
import { inspect } from 'node:util';
import { Again, Fail } from '../errors.js';
import { parseInput } from '../input.js';
import { fromBytes, toBytes } from '../json.js';
import { execute, withRegistered, type Middleware } from '../middleware.js';
import type { Context, Runnable } from '../task.js';
import type { Scope } from './scope.js';

/** How a function ended. */
export interface Ending {
  output: Buffer;
  /** What went wrong, if something did. */
  error?: string;
  /** The thrown error with its stack, for the worker's log. */
  stack?: string | undefined;
  /** Another attempt is pointless. */
  isFinal: boolean;
  /** It asks to be run again after so many milliseconds. */
  againAfter?: number;
}

const NOTHING = Buffer.alloc(0);
/** The modules between the worker and a handler. Their stack frames would only lengthen the log. */
const PLUMBING = ['./invoke.js', './scope.js', './capture.js', '../middleware.js'].map(
  (it) => new URL(it, import.meta.url).href,
);

export async function invoke(
  task: Runnable,
  context: Context,
  scope: Scope,
  middleware: readonly Middleware[],
): Promise<Ending> {
  // An input that does not fit is retried, because another worker for this type may be able to read it.
  const handler = async () => {
    const json = read(scope.attempt.assignment.payload);
    return await task.run(task.schema ? await parseInput(task.type, task.schema, json) : json, context);
  };
  let output: unknown;
  try {
    output = await scope.run(() => execute(withRegistered(middleware), context, () => scope.guard(handler)));
    if (scope.failure) throw scope.failure;
  } catch (error) {
    if (error instanceof Again) return { output: NOTHING, isFinal: false, againAfter: error.after };
    const stack = error instanceof Error ? stackOf(error) : undefined;
    context.log(stack ?? error);
    return { output: NOTHING, error: messageOf(error), stack, isFinal: error instanceof Fail };
  } finally {
    scope.end();
  }
  try {
    return { output: toBytes(output), isFinal: false };
  } catch (error) {
    return { output: NOTHING, error: `cannot serialize the result as JSON: ${String(error)}`, isFinal: true };
  }
}

function read(payload: Uint8Array): unknown {
  try {
    return fromBytes(payload);
  } catch (error) {
    throw new Error(`the payload is not valid JSON: ${String(error)}`);
  }
}

function stackOf(error: Error): string {
  const frames = /\n +at .*:\d+:\d+\)?/g;
  return inspect(error).replace(frames, (frame) => (PLUMBING.some((it) => frame.includes(it)) ? '' : frame));
}

function messageOf(error: unknown): string {
  if (!(error instanceof Error)) return typeof error === 'string' ? error : inspect(error);
  return error.message || error.name;
}
