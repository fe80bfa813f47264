// Replays `changed` and `release`, whose entries have the kind `change`.
import type { Engine } from './engine.js';
import { NOTHING } from './entries.js';

export async function changed({ reader, writer }: Engine, given: string): Promise<boolean> {
  const { own, full: name } = reader.name(given, 'change', '#changed');
  const isRecorded = reader.take(name, 'change') !== undefined;
  // A run that has passed this point with the old code must stay on that branch.
  const hasPassed = reader.isReplaying || reader.startedStep !== undefined;
  const isNew = isRecorded || (!hasPassed && reader.level.previousAnswer(own) !== false);
  reader.level.guards.set(own, isNew);
  if (isNew && !isRecorded) await writer.write({ name, kind: 'change', state: 'succeeded', value: NOTHING });
  return isNew;
}

export async function release({ reader, writer }: Engine, given: string): Promise<void> {
  const name = reader.name(given, 'change', '#released').full;
  if (reader.take(name, 'change')) return;
  reader.checkAllRead(`reached the new release \`${name}\``);
  await writer.write({ name, kind: 'change', state: 'succeeded', value: NOTHING });
}
