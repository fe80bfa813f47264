// A task as its form has it, and as the API and a terminal take it. All texts, as people type them.
import { exact } from './api.js';
import { quote } from './copy.js';
import { isSaid, table } from './text.js';

/**
 * @typedef {Record<string, string>} Form  fields of TaskSpec, and `command` in place of an `exec` payload
 */

/** Fields that are numbers in JSON. */
const NUMBERS = ['priority', 'max_retries', 'max_runs', 'pause_after_failures', 'slots'];
const MAPS = ['tags', 'require', 'prefer', 'notify'];
/** What a form has, in its order: the common ones, then those that stand folded. */
export const PLAIN = [
  'id',
  'name',
  'type',
  'command',
  'payload',
  'steps',
  'at',
  'every',
  'cron_expr',
  'timezone',
];
export const RARE = [
  'owner',
  'tags',
  'queue',
  'key',
  'priority',
  'starts_at',
  'max_retries',
  'timeout',
  'backoff',
  'backoff_base',
  'backoff_max',
  'no_retry_exit',
  'queue_timeout',
  'deadline',
  'delivery',
  'require',
  'prefer',
  'slots',
  'broadcast',
  'after_task',
  'on_upstream_failure',
  'notify',
  'late_after',
  'retain',
  'overlap',
  'postpone_max',
  'misfire',
  'catch_up',
  'every_from',
  'jitter',
  'ends_at',
  'max_runs',
  'except',
  'pause_after_failures',
  'dst_gap',
  'dst_fold',
];
/** What only a schedule has. */
export const OF_SCHEDULES = [
  'starts_at',
  'overlap',
  'misfire',
  'catch_up',
  'every_from',
  'jitter',
  'ends_at',
  'max_runs',
  'except',
  'pause_after_failures',
  'dst_gap',
  'dst_fold',
];

/** Options that are not called as their fields. @type {Record<string, string>} */
const OPTIONS = { cron_expr: '--cron', every_from: '--from', tags: '--tag' };

/** Tags as people write them. @param {Record<string, string>} tags */
const pairs = (tags) => Object.entries(tags).map(([name, value]) => `${name}=${value}`);

/** The line behind `sh -c`, if that is all that a payload is. @param {any} payload */
function commandOf(payload) {
  const argv = payload?.argv;
  const only = payload && Object.keys(payload).length === 1;
  if (!only || !Array.isArray(argv)) return null;
  if (argv.length === 3 && argv[0] === 'sh' && argv[1] === '-c') return argv[2];
  return argv.every((word) => typeof word === 'string' && !word.includes('\n'))
    ? argv.map(quote).join(' ')
    : null;
}

/** A task as its form begins. @param {any} task @returns {Form} */
export function formOf(task) {
  /** @type {Form} */
  const form = {};
  for (const field of [...PLAIN, ...RARE]) {
    const value = task[field];
    if (field === 'payload' ? (value ?? null) === null : !isSaid(value)) continue;
    if (MAPS.includes(field)) form[field] = pairs(value).join(', ');
    else if (field === 'steps') form.steps = table(value);
    else if (typeof value !== 'object') form[field] = String(value);
    else form[field] = field === 'payload' ? JSON.stringify(value, null, 2) : value.join(', ');
  }
  const command = task.type === 'exec' ? commandOf(task.payload) : null;
  if (command !== null) {
    form.command = command;
    delete form.payload;
  }
  if (!task.cron_expr) delete form.timezone;
  if (form.name === form.id) delete form.name;
  return form;
}

/** The same as the API takes it; what is empty stays away. @param {Form} form */
export function specOf(form) {
  /** @type {Record<string, any>} */
  const spec = {};
  for (const [field, text] of Object.entries(form)) {
    if (text.trim() === '') continue;
    if (field === 'command') spec.payload = { argv: ['sh', '-c', text] };
    else if (['payload', 'steps', 'broadcast'].includes(field)) spec[field] = json(text);
    else if (MAPS.includes(field)) {
      // A URL may have commas, and has no spaces.
      const each = text.split(field === 'notify' ? /,\s/ : ',');
      spec[field] = Object.fromEntries(each.map((pair) => pair.trim().split(/=(.*)/s, 2)));
    } else if (['except', 'after_task'].includes(field)) spec[field] = text.split(',').map((it) => it.trim());
    else if (field === 'no_retry_exit') spec[field] = text.split(',').map(Number);
    else if (['at', 'starts_at', 'ends_at'].includes(field)) spec[field] = moment(text);
    else spec[field] = NUMBERS.includes(field) && Number.isFinite(Number(text)) ? Number(text) : text.trim();
  }
  return spec;
}

/** What was not JSON is a text. @param {string} text */
function json(text) {
  try {
    return exact(text);
  } catch {
    return text;
  }
}

/** The browser's `2026-03-01T09:00` has no zone: it means this machine's. @param {string} text */
const moment = (text) =>
  /^\d{4}-\d\d-\d\dT\d\d:\d\d(:\d\d)?$/.test(text) ? new Date(text).toISOString() : text;

/** Only what was changed; null puts a field back to its default. @param {Form} before @param {Form} after */
export function changes(before, after) {
  /** @type {Record<string, any>} */
  const body = {};
  const whole = specOf(after);
  const was = specOf(before);
  for (const field of new Set([...Object.keys(was), ...Object.keys(whole)])) {
    if (JSON.stringify(was[field]) === JSON.stringify(whole[field])) continue;
    body[field] = whole[field] ?? null;
  }
  // One rule takes the place of another by itself.
  const rules = ['at', 'every', 'cron_expr'];
  if (rules.some((rule) => body[rule])) for (const rule of rules) if (body[rule] === null) delete body[rule];
  return body;
}

/** @param {Record<string, any>} spec @param {string} [id]  of a task that is changed */
export function words(spec, id) {
  if (spec.steps) return id ? ['apply', '-f', 'task.yaml'] : ['submit', '--file', 'task.yaml'];
  const command = spec.payload?.argv;
  const exec = Array.isArray(command) && (id || spec.type === 'exec');
  const options = Object.entries(spec).flatMap(([field, value]) => {
    if (field === 'type' || field === 'payload') return [];
    const name = OPTIONS[field] ?? `--${field.replaceAll('_', '-')}`;
    if (MAPS.includes(field)) return pairs(value ?? {}).flatMap((pair) => [name, pair]);
    if (field === 'broadcast') return value ? [name] : [];
    return value === null ? [] : [name, Array.isArray(value) ? value.join(',') : String(value)];
  });
  const payload =
    spec.payload === undefined || exec
      ? []
      : ['--payload', typeof spec.payload === 'string' ? spec.payload : JSON.stringify(spec.payload)];
  const unsaid = !id && spec.type === 'exec' && spec.payload === undefined;
  const begin = id ? ['task', 'update', id] : ['submit', ...(exec || unsaid ? [] : [spec.type ?? 'TYPE'])];
  return [...begin, ...options, ...payload, ...(unsaid ? ['--', 'COMMAND'] : exec ? ['--', ...command] : [])];
}

/** As a file for `dtask apply`: JSON's texts are YAML's too. @param {Record<string, any>} spec */
export const yaml = (spec) =>
  Object.entries(spec)
    .map(
      ([field, value]) =>
        `${field}: ${typeof value === 'string' && /^[\w][\w ./*-]*$/.test(value) && !/^(true|false|null|yes|no|on|off|[\d.]+)$/i.test(value) ? value : JSON.stringify(value)}\n`,
    )
    .join('');
