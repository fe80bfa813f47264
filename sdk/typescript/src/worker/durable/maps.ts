// Replays a `map`.
import type { ChildOptions, ChildType } from '../../durable/child.js';
import { nextTurn } from '../../timers.js';
import { now } from '../clock.js';
import type { Engine } from './engine.js';
import type { Entry } from './entries.js';
import { MapHash } from './fingerprint.js';
import type { Halts } from './halts.js';
import type { Tasks } from './tasks.js';

const MAP_ITEMS_MAX = 100_000;
/** A write of a `map` has at most this many entries, and ends once it has this many bytes. */
const BATCH_ENTRIES_MAX = 1_000;
const BATCH_BYTES = 1 << 20;
/** A `map` yields to the event loop after this many milliseconds, so that the worker can send heartbeats. */
const SLICE = 10;

type Items = { given: string; type: ChildType; list: readonly unknown[]; options: ChildOptions | undefined };

export async function map(
  { calls, halts, reader, writer }: Engine,
  tasks: Tasks,
  { given, type, list, options }: Items,
): Promise<unknown[]> {
  const name = reader.name(given);
  const recorded = reader.take(name, 'map');
  if (!recorded) reader.checkIsNext('map', name);
  if (!Array.isArray(list)) throw halts.fail(`the inputs of \`${name}\` are not an array; use Array.from`);
  if (list.length > MAP_ITEMS_MAX) {
    const advice = 'give each child several items, or use a loop';
    throw halts.fail(
      `the map \`${name}\` has ${list.length} items, but the limit is ${MAP_ITEMS_MAX}; ${advice}`,
    );
  }
  reader.checkLength(`${name}/${Math.max(0, list.length - 1)}`);
  const task = tasks.taskOf(name, type, options);
  const hash = new MapHash(task.type);
  const items = await paced(halts, [...list], (input, at) => {
    const payload = halts.orFail(() => task.payload(`${name}/${at}`, input, writer.blobs));
    hash.add(payload);
    return { name: `${name}/${at}`, input, payload, entry: reader.take(`${name}/${at}`, 'child') };
  });
  const { value, fingerprint } = hash.finish();
  if (recorded && recorded.fingerprint !== fingerprint && !value.equals(recorded.value))
    throw halts.diverge(`reached the map \`${name}\` with other inputs or another task type than before`);
  const missing = items.filter(({ entry }) => !entry);
  if (!recorded || missing.length > 0) {
    reader.checkAllRead(`reached a new child of the map \`${name}\``, 'child');
    writer.checkMayStart(name);
    const entries = await paced(halts, missing, async ({ name, input, payload }): Promise<Entry> => {
      await task.check(name, input, payload).catch((error: unknown) => Promise.reject(halts.failWith(error)));
      return { name, kind: 'child', state: 'pending', value: payload };
    });
    if (!recorded) entries.unshift({ name, kind: 'map', state: 'succeeded', value, fingerprint });
    const spec = halts.orFail(() => task.spec());
    for (const batch of batchesOf(entries, spec.length, writer.heldCount)) {
      await writer.commit({ entries: batch, tasks: missing.length > 0 ? [spec] : [] });
    }
  }
  if (items.some(({ entry }) => !entry || entry.state === 'pending')) throw calls.suspend(name);
  return paced(halts, items, ({ entry }) => tasks.resultOf(entry!, task.type));
}

/** Converts the items one at a time, without blocking the event loop for long. */
async function paced<Item, Result>(
  halts: Halts,
  items: Item[],
  convert: (item: Item, at: number) => Result,
): Promise<Awaited<Result>[]> {
  const results: Awaited<Result>[] = [];
  for (let due = now() + SLICE; results.length < items.length;) {
    results.push(await convert(items[results.length]!, results.length));
    if (now() < due) continue;
    await nextTurn();
    halts.checkOpen();
    due = now() + SLICE;
  }
  return results;
}

/**
 * Splits the entries of a `map` into writes, each of which also carries a task of `taskBytes`.
 * The first has room for `held` guards.
 */
function* batchesOf(entries: Entry[], taskBytes: number, held: number): Generator<Entry[]> {
  let [start, bytes] = [0, taskBytes];
  for (const [at, { kind, value }] of entries.entries()) {
    if (kind === 'child') bytes += value.length;
    const count = at + 1 - start + (start === 0 ? held : 0);
    if (count < BATCH_ENTRIES_MAX && bytes < BATCH_BYTES && at + 1 < entries.length) continue;
    yield entries.slice(start, at + 1);
    [start, bytes] = [at + 1, taskBytes];
  }
}
