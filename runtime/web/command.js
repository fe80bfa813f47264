// The present page as a command, and as a call.
import { curl, dtask } from './copy.js';

/** @param {import('./app.js').Page} page @param {import('./app.js').At} at */
export function command(page, at) {
  const words = page.command?.(at);
  const call = curl({ method: 'GET', path: page.request?.(at) ?? `/v1${at.path}${at.search}` });
  return { words: words ? dtask(words, at.got.cluster) : null, call };
}

export const SWITCHES = ['recurring', 'failing', 'one_off'];

/** Filters that the node checks task by task. */
export const SEARCH = [
  'error',
  'error_group',
  'exit_code',
  'worker',
  'finished_after',
  'finished_before',
  'payload_field',
];

/** Whether the API reads a switch of the address as set. @param {URLSearchParams} query @param {string} name */
export const isOn = (query, name) => ['', 'true', '1'].includes(query.getAll(name).at(-1) ?? 'false');

/** Filters of the address as options. @param {URLSearchParams} query @param {string[]} known */
export function options(query, known) {
  return [...query]
    .filter(([name]) => known.includes(name))
    .flatMap(([name, value]) => {
      const option = `--${name.replaceAll('_', '-')}`;
      if (!SWITCHES.includes(name)) return [option, value];
      if (isOn(query, name)) return [option];
      return name === 'recurring' && !isOn(query, 'failing') ? ['--one-off'] : [];
    });
}
