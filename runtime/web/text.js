// Words that come from tasks are shown as they are: nothing in them acts, and nothing hides.

const CONTROL = /[\u0000-\u0008\u000b-\u001f\u007f]/g;
/** Marks that turn the text around them. */
const TURNING = /[\u200e\u200f\u202a-\u202e\u2066-\u2069]/g;

/** @param {unknown} text */
export const plain = (text) =>
  String(text ?? '')
    .replace(CONTROL, (c) => `\\x${c.charCodeAt(0).toString(16).padStart(2, '0')}`)
    .replace(TURNING, (c) => `‹U+${c.charCodeAt(0).toString(16).toUpperCase()}›`);

/** The first line, cut where no row has room for more. @param {unknown} text */
export function line(text, most = 200) {
  const first = String(text ?? '')
    .slice(0, 4 * most)
    .trim()
    .split('\n')[0];
  return plain(first.length > most ? `${first.slice(0, most)}…` : first);
}

/** 1,204 tasks, 1 task. @param {number} count @param {string} one @param {string} [many] */
export const count = (count, one, many = `${one}s`) => `${number(count)} ${count === 1 ? one : many}`;

/** @param {number} value */
export const number = (value) => String(Number(value)).replace(/\B(?=(\d{3})+$)/g, ',');

/** The part of an address for an id. @param {string} id */
export const part = (id) => encodeURIComponent(id).replaceAll('%3A', ':');

/** @param {Record<string, string | number | boolean | null | undefined>} fields */
export function query(fields) {
  const said = Object.entries(fields).filter(
    ([, value]) => value !== null && value !== undefined && value !== '',
  );
  const text = new URLSearchParams(said.map(([name, value]) => [name, String(value)])).toString();
  return text && `?${text}`;
}

/**
 * Parses a query as the node does: a literal comma before another NAME=VALUE separates two tags.
 * @param {string} search
 */
export const parameters = (search) =>
  new URLSearchParams(
    search.replace(/(?<=[?&]tag=)[^&]*/g, (tags) => tags.replace(/,(?=[^,]*(=|%3d))/gi, '&tag=')),
  );

/** Whether a field of an answer says something. @param {unknown} value */
export const isSaid = (value) => !/^(null|false|""|\[]|{})$/.test(JSON.stringify(value ?? null));

/** Steps as JSON, one a line, without what they leave out. @param {object[]} steps */
export const table = (steps) =>
  `[${steps.map((step) => JSON.stringify(Object.fromEntries(Object.entries(step).filter(([name, value]) => (name === 'payload' ? value !== null : isSaid(value)))))).join(',\n ')}]`;
