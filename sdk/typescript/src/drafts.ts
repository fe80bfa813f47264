// Builds the spec that a client sends for a task or workflow, and sends batches of them.
import { randomUUID } from 'node:crypto';
import { PATIENCE, type Accepted, type CallOptions, type Calls } from './calls.js';
import type { SubmitOptions } from './client.js';
import { declarationOf } from './declared.js';
import { DTaskError, errorOf } from './errors.js';
import { hooksFor, type Hooks } from './hooks.js';
import { inputCheck } from './input.js';
import { overlay } from './options.js';
import { checkWhen, refuseEmpty, specOf, type When } from './spec.js';
import type { Steps } from './steps.js';
import { checkNamespace, ownSuccessor } from './submit-checks.js';
import type { Policies } from './task-fields.js';
import type { Task } from './task.js';
import { performance, sleep } from './timers.js';
import { encode, serialize, type Place } from './values.js';
import { drive } from './waiting.js';
import type { Draft } from './wire/message.js';
import type { TaskSpec } from './wire/schema.js';

/** Milliseconds between two tries of tasks that wait for their unique keys. */
const KEY_PAUSE = 500;

/** A task type: its definition, its name if the definition cannot be imported, or a workflow. */
export type TypeOf<Input, Output> =
  Task<Input, Output, never> | string | (Pick<Steps, 'steps'> & Partial<Pick<Steps, 'checks'>>);

export type AnyType = TypeOf<any, any>;
export type OutputOf<Type> = Type extends Task<any, infer Output, never> ? Output : unknown;

/** One task of `submitBatch`, with the options of `submit`. */
export interface BatchItem<Type = AnyType> extends Omit<SubmitOptions, 'signal'> {
  type: Type;
  input: Type extends Task<infer Input, any, never> ? Input : unknown;
}

export function nameOf(type: AnyType): string {
  return typeof type === 'string' ? type : 'steps' in type ? 'steps' : type.type;
}

/** Replaces a name with its declaration, if the process has one for the cluster of `calls`. */
export function resolved(type: AnyType, { cluster }: Calls): AnyType {
  return typeof type === 'string' ? ((declarationOf(type, cluster.servers) as AnyType) ?? type) : type;
}

/** The options of a call, over those of the task's definition, over the client's hooks. */
export function withDefaults<Options extends Policies>(
  type: AnyType,
  hooks: Hooks,
  options: Options,
): Options {
  const inherited = hooksFor(nameOf(type), hooks);
  const own = typeof type === 'string' || 'steps' in type ? undefined : type.policies;
  if (!own && Object.keys(inherited).length === 0) return options;
  return { ...inherited, ...overlay(own, options) };
}

export function draft(
  type: AnyType,
  input: unknown,
  place: Place,
  policies: Policies,
  when?: When,
): Draft<TaskSpec> {
  // A schema may restore what JSON changes, so `refusal` checks the changes in its input.
  const payload = hasSchema(type) ? serialize(input, place) : encode(input, place);
  const spec = specOf(place.type, payload, policies, when);
  refuseEmpty(place.type, spec);
  if (typeof type !== 'string' && !('steps' in type) && type.durable) spec.durable = true;
  return typeof type !== 'string' && 'steps' in type ? { ...spec, steps: type.steps } : spec;
}

/** The spec of a one-off task. */
export function oneOff(
  call: string,
  type: AnyType,
  input: unknown,
  place: Place,
  options: SubmitOptions,
): Draft<TaskSpec> {
  const { id, at, in: delay, signal: _, traceparent, tracestate, ...policies } = options;
  refuseEmpty(place.type, { id });
  const isNow = (at ?? delay ?? undefined) === undefined;
  const when = isNow ? undefined : checkWhen(call, { at, in: delay });
  // A task without an id gets a generated one, which a busy cluster forgets before the ids that callers chose.
  const own = { id, idGenerated: !id || undefined, traceparent, tracestate };
  return Object.assign(draft(type, input, place, policies, when), own);
}

export function hasSchema(type: AnyType): boolean {
  return typeof type !== 'string' && ('steps' in type || type.schema !== undefined);
}

/** The error for an input that does not fit the schema of its task, or of a step. */
export function refusal(
  type: AnyType,
  input: unknown,
  place: Place,
  { payload }: Draft<TaskSpec>,
): DTaskError | undefined | Promise<DTaskError | undefined> {
  if (typeof type === 'string') return undefined;
  if ('steps' in type)
    return Promise.all(type.checks?.map((check) => check()) ?? []).then((all) => all.find(Boolean));
  return drive(inputCheck(place, type.schema, input, payload!));
}

/** Sends the items that fit their schemas in one request, and returns one result for each item. */
export async function sendBatch(
  calls: Calls,
  items: { type: AnyType; input: unknown; options: SubmitOptions }[],
  { requestId, signal }: CallOptions & { requestId: string },
): Promise<(Accepted | DTaskError)[]> {
  const place = (index: number) => ({ type: nameOf(items[index]!.type), name: 'input', index });
  const specs = items.map(({ type, input, options }, at) =>
    oneOff(`item ${at}`, type, input, place(at), options),
  );
  for (const spec of specs) if (spec.id?.includes('/')) await checkNamespace(calls, spec, { signal });
  const errors = items.some(({ type }) => hasSchema(type))
    ? await Promise.all(
        items.map(
          async ({ type, input }, at) => hasSchema(type) && refusal(type, input, place(at), specs[at]!),
        ),
      )
    : [];
  const tasks = specs.filter((_, at) => !errors[at]);
  if (tasks.length === 0 && specs.length > 0) return errors as DTaskError[];
  const until = performance.now() + PATIENCE;
  const results = await send(calls, tasks, requestId, { signal });
  while (results.some(isKeyHeld) && performance.now() + KEY_PAUSE < until) {
    // A node omits the fields of later errors. A task with a concurrency key would lose its place in the order.
    const waiting = [...tasks.keys()].filter(
      (at) => isFull(results[at]) && tasks[at]!.unique && !tasks[at]!.key,
    );
    if (waiting.length === 0) break;
    await sleep(KEY_PAUSE, undefined, { signal }).catch(() => signal?.throwIfAborted());
    const again = waiting.map((at) => tasks[at]!);
    // The other tasks have been accepted, so a failure must not hide their results.
    const later = await send(calls, again, randomUUID(), { signal }).catch((error: unknown) =>
      error instanceof DTaskError ? again.map(() => error) : Promise.reject(error),
    );
    for (const [index, at] of waiting.entries()) results[at] = later[index]!;
  }
  let answered = 0;
  return specs.map((_, at) => errors[at] || results[answered++]!);
}

function isFull(result: unknown): result is DTaskError {
  return result instanceof DTaskError && result.reason === 'QUEUE_FULL';
}

/** Whether a task was refused because the holder of its unique key is being stopped. */
function isKeyHeld(result: unknown): boolean {
  return isFull(result) && result.fields.some(({ field }) => field === 'unique');
}

async function send(
  calls: Calls,
  tasks: Draft<TaskSpec>[],
  requestId: string,
  options: CallOptions,
): Promise<(Accepted | DTaskError)[]> {
  const results = await calls.submitBatch(tasks, requestId, options);
  const outcomes: (Accepted | DTaskError)[] = [];
  for (const [at, task] of tasks.entries()) {
    const { accepted, error } = results[at] ?? {};
    // The cluster reports a resend as a repeat, but only this call can have used such an id.
    if (accepted?.id === `${requestId}:${at}`) accepted.created = true;
    const dropped = accepted && !accepted.created && (await ownSuccessor(calls, task, accepted, options));
    outcomes.push(dropped || accepted || errorOf(error ?? { reason: 'INTERNAL', detail: '', errors: [] }));
  }
  return outcomes;
}
