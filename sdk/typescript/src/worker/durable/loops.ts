// Replays a loop, whose journal keeps only the current iteration.
import { Done } from '../../durable/index.js';
import { valueOf } from '../../results.js';
import { encode, mayChange, serialize, type Place } from '../../values.js';
import type { Engine } from './engine.js';
import { placeOf, read } from './entries.js';
import { ofEncoded } from './fingerprint.js';
import type { Halts } from './halts.js';
import { optionsOf } from './options.js';
import { Level } from './reader.js';
import type { Tasks } from './tasks.js';

type Loop = { given: string; initial: unknown; body: (state: never) => unknown; options: unknown };

export async function loop(
  { task, calls, halts, reader, writer, warn }: Engine,
  tasks: Tasks,
  { given, initial, body, options }: Loop,
): Promise<unknown> {
  const call = reader.name(given, 'loop');
  const name = call.full;
  const place = placeOf(task, 'loops', given);
  const { anyInput } = optionsOf(call, options, warn);
  const input = anyInput ? 0 : ofEncoded(() => serialize(initial, place));
  const recorded = reader.take(name, 'loop');
  const below = recorded ? [] : reader.unreadBelow(name);
  if (!anyInput) reader.checkUncompared(call, body, Boolean(recorded) || below.length > 0);
  if (recorded) {
    reader.compare(call, input, recorded);
    return read(recorded);
  }
  halts.checkBody(name, body);
  reader.checkChanges(call, body);
  const start = below.find((it) => /\/\d+$/.test(it));
  const resumed = start === undefined ? undefined : reader.take(start, 'loop');
  if (resumed) reader.compare(call, input, resumed);
  // The later entries still descend from the recorded initial state.
  const fingerprint = resumed ? (resumed.fingerprint ?? 0) : input;
  let state = resumed ? valueOf(resumed.value) : copyOf(halts, initial, place, reader.isReplaying);
  const outer = reader.level;
  // A call that is made right beside this one must overlap it, instead of becoming part of its body.
  await Promise.resolve();
  for (let number = start ? Number(start.slice(name.length + 1)) : 1; ; number++) {
    halts.checkOpen();
    const level = new Level(`${name}/${number}/`, outer);
    calls.enter(level);
    let next: unknown;
    try {
      next = await body(state as never);
    } catch (error) {
      // A replay runs this iteration again, so it sees the same guards.
      for (const [guard, answer] of level.guards) outer.guards.set(guard, answer);
      throw error;
    } finally {
      calls.begin(level);
      reader.level = outer;
    }
    tasks.endIteration(name);
    const [entry, result] = next instanceof Done ? [name, next.result] : [`${name}/${number + 1}`, next];
    const value = halts.orFail(() => encode(result, place));
    await writer.write({ name: entry, kind: 'loop', state: 'succeeded', value, fingerprint }, name);
    state = valueOf(value);
    if (next instanceof Done) return state;
  }
}

/**
 * The body's parameter has the type `Json<State>`, and the body may change it although `initial` is a constant
 * that all runs share. A state that cannot be encoded is passed as it is, because it is never recorded. An inexact
 * one is refused, unless the journal shows that the loop has already begun with it.
 */
function copyOf(halts: Halts, initial: unknown, place: Place, hasBegun: boolean): unknown {
  let json: Buffer;
  try {
    json = serialize(initial, place);
  } catch {
    return initial;
  }
  if (!hasBegun && mayChange(initial)) halts.orFail(() => encode(initial, place));
  return valueOf(json);
}
