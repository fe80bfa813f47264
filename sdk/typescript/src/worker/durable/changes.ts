// Replays `changed` and `release`, whose entries have the kind `change`.
import type { Engine } from './engine.js';
import { NOTHING } from './entries.js';

export async function changed({ reader, writer }: Engine, given: string): Promise<boolean> {
  const name = reader.name(given, '#changed');
  const own = reader.escaped(given);
  const isRecorded = reader.take(name, 'change') !== undefined;
  // A run that has passed this point with the old code must stay on that branch.
  const isNew = isRecorded || (!reader.isBehind && reader.level.previousAnswer(own) !== false);
  reader.level.guards.set(own, isNew);
  if (isNew && !isRecorded) await writer.hold({ name, kind: 'change', state: 'succeeded', value: NOTHING });
  return isNew;
}

export async function release({ reader, writer }: Engine, given: string): Promise<void> {
  const name = reader.name(given, '#released');
  if (reader.take(name, 'change')) return;
  reader.checkAllRead(`reached the new release \`${name}\``, 'change');
  await writer.write({ name, kind: 'change', state: 'succeeded', value: NOTHING });
}
