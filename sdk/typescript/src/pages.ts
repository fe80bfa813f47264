// Reads a list that the cluster returns one page at a time.
import type { CallOptions, Calls } from './calls.js';
import { advised, type DTaskError } from './errors.js';
import type { Draft, Method } from './wire/message.js';

/** Yields each page. It throws after the last one if some items may be missing. `what` names the items. */
export async function* pages<Ask, Page extends { nextPageToken: string; partial: boolean }>(
  calls: Calls,
  what: string,
  method: Method<Ask, Page>,
  request: Draft<Ask>,
  options?: CallOptions,
): AsyncGenerator<Page, void> {
  let pageToken = '';
  let partial = false;
  do {
    const page: Page = await calls.ask(method, Object.assign({}, request, { pageToken }), options);
    yield page;
    pageToken = page.nextPageToken;
    partial ||= page.partial;
  } while (pageToken);
  if (partial) throw incomplete(what);
}

/** The error for a response that is marked as partial. */
export function incomplete(what: string, advice = 'try again when it has caught up'): DTaskError {
  const detail = `cannot read all of ${what}, because the history database is unavailable or behind`;
  return advised('HISTORY_UNAVAILABLE', detail, advice);
}
