// Reads a list that the cluster returns one page at a time.
import { DTaskError } from './errors.js';

/** The items of all pages. It throws after the last one if some may be missing. `what` names the items. */
export async function* pages<Item>(
  what: string,
  read: (pageToken: string) => Promise<{ items: Item[]; nextPageToken: string; partial: boolean }>,
): AsyncGenerator<Item, void> {
  let next = '';
  let partial = false;
  do {
    const page = await read(next);
    yield* page.items;
    next = page.nextPageToken;
    partial ||= page.partial;
  } while (next);
  if (partial) throw incomplete(what);
}

/** The error for a response that is marked as partial. */
export function incomplete(what: string, advice = 'try again when it has caught up'): DTaskError {
  const detail = `cannot read all of ${what}, because the history database is unavailable or behind`;
  return new DTaskError('HISTORY_UNAVAILABLE', detail, [], undefined, advice);
}
