// The entries of a journal as a replay handles them, and the values and errors that they hold.
import { splitStepError } from '../../error-class.js';
import { Fail, TimedOut } from '../../errors.js';
import { pathText } from '../../paths.js';
import { valueOf } from '../../results.js';
import type { Runnable } from '../../task.js';
import type { Place } from '../../values.js';
import type { Draft } from '../../wire/message.js';
import type { JournalEntry } from '../../wire/schema.js';

export const NOTHING = Buffer.alloc(0);

export type Entry = Pick<JournalEntry, 'name' | 'kind' | 'state' | 'value'> & Partial<JournalEntry>;
export type Kind = Entry['kind'];

/** Returns or throws what a settled entry holds. */
export function read({ name, state, value, errorClass: stored }: Entry): unknown {
  if (state === 'timed_out') throw new TimedOut(`timed out waiting for the event \`${name}\``);
  if (state !== 'failed') return valueOf(value);
  const { error, errorClass = 'Fail' } = splitStepError(Buffer.from(value).toString(), stored);
  throw Object.assign(new Fail(error), { name: errorClass });
}

/** Names the value of a call in an error. */
export function placeOf({ type }: Runnable, root: 'steps' | 'loops', name: string): Place {
  return { type, name: pathText(root, [name]) };
}

/** Whether an entry only annotates the journal, as that of a guard does. No replay has to read it. */
export function isAnnotation({ kind, name = '' }: Draft<JournalEntry>): boolean {
  return kind === 'change' && !/#released(#\d+)?$/.test(name);
}

/** The entry that names the step which has been given its idempotency key, but has not succeeded. */
export const STARTED = '#started';
