// Runs the function of a task: its payload as a value, and whatever it returns or throws as an ending.
import { parseInput } from '../input.js';
import { fromBytes, toBytes } from '../json.js';
import { execute, withRegistered, type Middleware } from '../middleware.js';
import type { Context, Runnable } from '../task.js';
import type { Scope } from './scope.js';
import { describeThrown } from './thrown.js';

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
    const { message, details, stack, isFinal, againAfter } = describeThrown(error);
    if (againAfter !== undefined) return { output: NOTHING, isFinal: false, againAfter };
    context.log(details);
    return { output: NOTHING, error: message, stack, isFinal };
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
