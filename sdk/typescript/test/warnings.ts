// Collects process warnings instead of printing them.
import { setImmediate as nextTurn } from 'node:timers/promises';

process.removeAllListeners('warning');

/** The messages of the warnings that are emitted while `work` runs. */
export async function warningsOf(work: () => unknown): Promise<string[]> {
  const messages: string[] = [];
  const collect = ({ message }: Error) => messages.push(message);
  await nextTurn();
  process.on('warning', collect);
  try {
    await work();
    await nextTurn();
    return messages;
  } finally {
    process.off('warning', collect);
  }
}
