// Runs the function of a task: its payload as a value, and whatever it returns or throws as an ending.
import { inspect } from 'node:util';
import { Again, Fail } from '../errors.js';
import { fromBytes, toBytes } from '../json.js';
import type { Context, Runnable } from '../task.js';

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

export async function invoke(task: Runnable, payload: Uint8Array, context: Context): Promise<Ending> {
  let input: unknown;
  try {
    input = fromBytes(payload);
  } catch (error) {
    // Another worker for this type may be able to read it.
    return { output: NOTHING, error: `the payload is not valid JSON: ${String(error)}`, isFinal: false };
  }
  let output: unknown;
  try {
    output = await task.run(input, context);
  } catch (error) {
    if (error instanceof Again) return { output: NOTHING, isFinal: false, againAfter: error.after };
    const stack = error instanceof Error ? inspect(error) : undefined;
    context.log(stack ?? error);
    return { output: NOTHING, error: messageOf(error), stack, isFinal: error instanceof Fail };
  }
  try {
    return { output: toBytes(output), isFinal: false };
  } catch (error) {
    return { output: NOTHING, error: `cannot serialize the result as JSON: ${String(error)}`, isFinal: true };
  }
}

function messageOf(error: unknown): string {
  if (!(error instanceof Error)) return typeof error === 'string' ? error : inspect(error);
  return error.message || error.name;
}
