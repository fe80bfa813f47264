// Process warnings that are given once, however often their cause recurs.

/** Task types may be generated, so only this many warnings are remembered. The oldest is forgotten first. */
const WARNED_MAX = 1_000;
const warned = new Set<string>();

/** Whether no warning has had this code and key yet. It counts as given from now on. */
export function isFirst(code: string, key: string): boolean {
  const entry = `${code} ${key}`;
  if (warned.has(entry)) return false;
  if (warned.size === WARNED_MAX) warned.delete(warned.values().next().value!);
  warned.add(entry);
  return true;
}
