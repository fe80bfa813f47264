// The present page as a command, and as a call.
import { curl, dtask } from './copy.js';

/** @param {import('./app.js').Page} page @param {import('./app.js').At} at */
export function command(page, at) {
  const words = page.command?.(at);
  const call = curl({ method: 'GET', path: page.request?.(at) ?? `/v1${at.path}${at.search}` });
  return { words: words ? dtask(words, at.got.cluster) : null, call };
}

/** Filters of the address as options. @param {URLSearchParams} query @param {string[]} known */
export function options(query, known) {
  return [...query]
    .filter(([name]) => known.includes(name))
    .flatMap(([name, value]) =>
      value === 'true' ? [`--${name}`] : [`--${name.replaceAll('_', '-')}`, value],
    );
}
