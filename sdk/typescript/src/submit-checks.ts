// Refuses a submit that the cluster would move to another namespace, or drop as a repeat of its own caller.
import type { Accepted, CallOptions, Calls } from './calls.js';
import { BatchRefused, DTaskError } from './errors.js';
import { roleOf } from './roles.js';
import { ignore } from './schedules.js';
import type { Draft } from './wire/message.js';
import { QueueService, type TaskSpec } from './wire/schema.js';
import { currentTaskId } from './worker/capture.js';

/** The idempotency key of a durable step. The cluster derives an id from it, which selects no namespace. */
export const STEP_KEY = /.:\d+:.+@./;

/** The namespace of each client whose access token has turned out to select one. */
const tokenNamespaces = new WeakMap<Calls, string>();

/** The namespace that a task's id selects, unless its queue or `DTASK_NAMESPACE` names that namespace too. */
export function unnamedNamespace({ id, queue }: Draft<TaskSpec>): string | undefined {
  if (!id?.includes('/') || STEP_KEY.test(id)) return undefined;
  const namespace = id.slice(0, id.indexOf('/'));
  const isNamed = queue?.startsWith(`${namespace}/`) || namespace === process.env['DTASK_NAMESPACE'];
  return isNamed ? undefined : namespace;
}

export function namespaceError({ type, id, queue }: Draft<TaskSpec>, namespace: string): TypeError {
  const moved = `${namespace}/${queue?.split('/').pop() || 'default'}`;
  return new TypeError(
    `task ${type}: the id ${id} would move the task to the namespace ${namespace}; use an id without a slash, ` +
      `or pass { queue: '${moved}' }`,
  );
}

/** Throws if a task's id selects a namespace that neither its queue nor the client names. */
export async function checkNamespace(
  calls: Calls,
  task: Draft<TaskSpec>,
  options: CallOptions,
): Promise<void> {
  const namespace = unnamedNamespace(task);
  if (namespace === undefined || (await isClientIn(calls, namespace, task, options))) return;
  throw namespaceError(task, namespace);
}

/** The error for a task that the cluster has answered with the task whose handler is calling, or its workflow. */
export async function ownSuccessor(
  calls: Calls,
  task: Draft<TaskSpec>,
  { id }: Accepted,
  options: CallOptions,
): Promise<DTaskError | undefined> {
  const caller = callerId();
  const [namespace, local] = caller?.split('/') ?? [];
  const isCaller = id === caller || (id === local && (await isClientIn(calls, namespace!, task, options)));
  return isCaller ? successorError(task) : undefined;
}

/** The id of the task whose handler is calling. For a step, it is the id of the workflow. */
export function callerId(): string | undefined {
  const id = currentTaskId();
  return id && roleOf(id).role === 'step' ? roleOf(id).root : id;
}

class OwnSuccessor extends DTaskError {}

/** Whether a submit or a batch was refused for this reason, which no retry of the handler can change. */
export function isOwnSuccessor(error: unknown): boolean {
  return error instanceof BatchRefused ? error.outcomes.some(isOwnSuccessor) : error instanceof OwnSuccessor;
}

export function successorError({ type, unique }: Draft<TaskSpec>): DTaskError {
  const key = unique ? 'unique key' : 'id';
  const detail = `task ${type} was not created, because the task that submits it has the same ${key}`;
  return new OwnSuccessor('ID_CONFLICT', detail, [], undefined, `use another ${key}, or throw Again`);
}

/** Only a node knows the namespace of an access token. It omits that namespace from the names that it returns. */
async function isClientIn(
  calls: Calls,
  namespace: string,
  { queue }: Draft<TaskSpec>,
  options: CallOptions,
): Promise<boolean> {
  const known = process.env['DTASK_NAMESPACE'] || tokenNamespaces.get(calls);
  if (known || !calls.cluster.access) return known === namespace;
  const local = queue?.split('/').pop() || 'default';
  const found = await calls
    .ask(QueueService.getQueue, { name: `${namespace}/${local}` }, options)
    .catch(ignore('FORBIDDEN', 'FIELD_INVALID', 'NOT_FOUND'));
  if (found?.name === local) tokenNamespaces.set(calls, namespace);
  return found?.name === local;
}
