// Changes some options of a task and keeps the others.
import { CALL, type CallOptions, type Calls } from './calls.js';
import { checkOptions, snakeCase, type Known } from './options.js';
import { checkWhen, specOf, type When } from './spec.js';
import { BACKOFF, FIELDS, POLICIES, type Policies } from './task-fields.js';
import { encode } from './values.js';
import { TaskService as service, type Task } from './wire/schema.js';

/** The changes to a task. `null` resets an option to its default. */
export type UpdateOptions = { [Name in keyof Policies]?: Policies[Name] | null } & CallOptions & {
    /** The new input. No schema checks it before a worker does. */
    input?: unknown;
    /**
     * The new start time of a one-off task, or the new fire times of a schedule. `calendars: []` also removes
     * `onClosed` and `businessDay`.
     */
    when?: When;
    /** The update fails with `REVISION_MISMATCH` unless the task still has this revision. */
    revision?: number;
  };

const UPDATE: Known<UpdateOptions> = {
  input: true,
  when: '{ in: "1h" }',
  revision: true,
  ...POLICIES,
  ...CALL,
};
const HOOK_FIELDS = ['onFinish', 'onFailure', 'hookQueue', 'hookRetries'] as const;

export async function update(calls: Calls, id: string, changes: UpdateOptions): Promise<Task> {
  checkOptions('update', changes, UPDATE);
  const { input, when, revision, signal, ...options } = changes;
  // The two hooks share a queue and retries, which cannot be derived from one of them.
  const setsHooks = options.onFinish !== undefined;
  if (setsHooks !== (options.onFailure !== undefined)) {
    throw new TypeError(
      'update: pass onFinish and onFailure together, with null for a hook that the task should not have',
    );
  }
  const given = Object.entries(options).filter(([, value]) => value !== undefined);
  const policies = Object.fromEntries(given.filter(([, value]) => !isEmpty(value)));
  const payload = encode(input, { type: '', name: 'input' });
  const spec = specOf(id, payload, policies, when && checkWhen('update', when));
  const reset = given
    .filter(([, value]) => isEmpty(value))
    .flatMap(([name]) => (name === 'backoff' ? Object.keys(BACKOFF).map((it) => `backoff.${it}`) : name))
    .map((name) => FIELDS[name as keyof typeof FIELDS].field as string);
  if (setsHooks) reset.push(...HOOK_FIELDS.filter((field) => spec[field] === undefined));
  if (spec.except?.length === 0) reset.push('except');
  if (spec.calendars?.length === 0) reset.push('calendars', 'onClosed', 'businessDay');
  const task = { ...spec, id, type: '' };
  const request = { task, reset: [...new Set(reset)].map(snakeCase), revision };
  return calls.ask(service.updateTask, request, { signal });
}

/** The cluster keeps the old value of a field that is sent empty, so such a field is reset instead. */
function isEmpty(value: unknown): boolean {
  if (value === null || value === '' || value === false) return true;
  const isPlain = Array.isArray(value) || value?.constructor === Object;
  return isPlain && Object.values(value as object).every((it) => it === undefined);
}
