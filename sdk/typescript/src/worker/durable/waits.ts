// Replays `sleep` and `event`.
import { checkOptions } from '../../options.js';
import { millis, optional, type Duration } from '../../times.js';
import type { Engine } from './engine.js';
import { NOTHING, read, type Entry, type Kind } from './entries.js';
import type { Halts } from './halts.js';

const WAIT_MAX = 3_650 * 86_400_000;

export async function wait(
  { calls, halts, reader, writer }: Engine,
  given: string,
  kind: 'timer' | 'event',
  duration: () => number | undefined,
): Promise<unknown> {
  const name = reader.name(given);
  const entry =
    reader.take(name, kind) ?? (await writer.write(newWait(halts, name, kind, halts.orFail(duration))));
  if (entry.state === 'pending') throw calls.suspend(name);
  return read(entry);
}

export function newWait(halts: Halts, name: string, kind: Kind, ms?: number): Entry {
  if (Number.isNaN(ms)) throw halts.fail(`the wait \`${name}\` has the duration NaN; pass a valid one`);
  if (ms && ms > WAIT_MAX)
    throw halts.fail(`the wait \`${name}\` is longer than 10 years; use a shorter one`);
  return {
    name,
    kind,
    state: 'pending',
    value: NOTHING,
    ...(ms !== undefined && { afterMs: Math.max(0, ms) }),
  };
}

export function event(engine: Engine, name: string, options?: { timeout?: Duration }): Promise<unknown> {
  engine.halts.orRefuse(() => checkOptions(`the event \`${name}\``, options, { timeout: true }));
  return wait(engine, name, 'event', () => optional(millis, options?.timeout));
}
