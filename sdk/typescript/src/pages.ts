// Reads a list that the cluster returns one page at a time.

/** The items of all pages. It warns after the last one if some may be missing. */
export async function* pages<Item>(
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
  const detail = 'the list may be incomplete, because the history database is unavailable or behind';
  if (partial) process.emitWarning(detail, { code: 'HISTORY_UNAVAILABLE' });
}
