// Replays a loop, whose journal keeps only the current iteration.
import { Done, type DurableFlow } from '../../durable/index.js';
import { valueOf } from '../../results.js';
import { encode, mayChange, serialize, type Place } from '../../values.js';
import { accept } from './bodies.js';
import type { Engine } from './engine.js';
import { placeOf, read } from './entries.js';
import { ofEncoded } from './fingerprint.js';
import type { Halts } from './halts.js';
import { Level } from './reader.js';
import type { Tasks } from './tasks.js';

export async function loop(
  engine: Engine,
  tasks: Tasks,
  flow: DurableFlow,
  [given, initial, ...others]: [string, ...unknown[]],
): Promise<unknown> {
  const { task, calls, halts, reader, writer } = engine;
  const name = reader.name(given);
  const place = placeOf(task, 'loops', given);
  const call = accept(engine, { kind: 'loop', name, given: others, initial });
  const earlier = () => ofEncoded(() => serialize(initial, place));
  const recorded = reader.take(name, 'loop');
  const start = recorded ? undefined : reader.unreadBelow(name).find((it) => /\/\d+$/.test(it));
  const resumed = start === undefined ? undefined : reader.take(start, 'loop');
  reader.compare(recorded ?? resumed, call.fingerprint, earlier);
  if (recorded) return read(recorded);
  // The later entries still descend from the recorded initial state.
  const fingerprint = (resumed ?? call).fingerprint ?? 0;
  let state = resumed
    ? valueOf(resumed.value)
    : copyOf(halts, initial, place, reader.isBehind, !call.fingerprint);
  const outer = reader.level;
  for (let number = start ? Number(start.slice(name.length + 1)) : 1; ; number++) {
    halts.checkOpen();
    const level = new Level(`${name}/${number}/`, outer);
    calls.enter(level);
    let next: unknown;
    try {
      next = await call.body(state, flow, call.input);
    } catch (error) {
      // A replay runs this iteration again, so it sees the same guards.
      for (const [guard, answer] of level.guards) outer.guards.set(guard, answer);
      throw error;
    } finally {
      calls.begin(level);
      reader.level = outer;
      call.checkUnchanged();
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
 * The body may change its state, although `initial` can be a constant that all runs share. A state that JSON cannot
 * hold is still accepted, because it is never recorded. An inexact one is refused, unless the journal shows that
 * the loop has already begun with it.
 */
function copyOf(halts: Halts, initial: unknown, place: Place, hasBegun: boolean, isExempt: boolean): unknown {
  let json: Buffer;
  try {
    json = serialize(initial, place);
  } catch {
    return isExempt ? initial : structuredClone(initial);
  }
  if (!hasBegun && mayChange(initial)) halts.orFail(() => encode(initial, place));
  return valueOf(json);
}
