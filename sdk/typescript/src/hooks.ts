// Hooks: the tasks that the cluster creates when a run finishes. This module turns the options that name
// them into fields of a spec, and `outcome.ts` reads their payload.
import { declarationOf } from './declared.js';
import { defined } from './options.js';
import type { Outcome } from './outcome.js';
import type { Policies } from './task-fields.js';
import type { Run, Runnable } from './task.js';
import type { Draft } from './wire/message.js';
import type { TaskSpec } from './wire/schema.js';

/** A task whose handler takes an `Outcome`. Of the options of a task, it can set `queue` and `retries`. */
export interface Hook extends Runnable {
  readonly run: Run<Outcome<any, any>, unknown> | Run<void, unknown>;
  readonly policies: Policies;
}

export type Hooks = Pick<Policies, 'onFinish' | 'onFailure'>;

/** The hook fields of a spec. Throws if the cluster cannot run a hook as its definition says. */
export function hookFields(
  call: string,
  { onFinish, onFailure, hookQueue, hookRetries }: Policies,
): Draft<TaskSpec> {
  const finish = definitionOf(`${call}: onFinish`, onFinish);
  const failure = definitionOf(`${call}: onFailure`, onFailure);
  const shared = <Name extends 'queue' | 'retries'>(
    name: Name,
    override: string,
  ): Policies[Name] | undefined => {
    if (finish && failure && finish.policies[name] !== failure.policies[name]) {
      throw new TypeError(
        `${call}: the hooks ${finish.type} and ${failure.type} differ in ${name}, but the hooks of a task ` +
          `share that option; give both the same value, or pass ${override}`,
      );
    }
    return (finish ?? failure)?.policies[name];
  };
  return {
    onFinish: finish?.type,
    onFailure: failure?.type,
    hookQueue: hookQueue ?? shared('queue', 'hookQueue'),
    hookRetries: hookRetries ?? shared('retries', 'hookRetries'),
  };
}

/** The hooks that a client adds to a task of this type. A hook that is submitted directly gets none. */
export function hooksFor(type: string, hooks: Hooks): Hooks {
  const isHook = Object.values(hooks).some((it) => (typeof it === 'string' ? it : it?.type) === type);
  return isHook ? {} : hooks;
}

function definitionOf(option: string, given: Hooks['onFinish']): Pick<Hook, 'type' | 'policies'> | undefined {
  if (given === undefined || given === null) return undefined;
  const hook =
    typeof given === 'string'
      ? { type: given, policies: {}, ...declarationOf(given), schema: undefined }
      : given;
  if (typeof hook !== 'object' || !hook.type || !hook.policies) {
    throw new TypeError(`${option} must be a task or the name of a task type; wrap a function with task()`);
  }
  if (hook.durable) {
    throw new TypeError(
      `${option}: the durable function ${hook.type} cannot be a hook; use a task() that submits it`,
    );
  }
  const others = Object.entries(defined({ ...hook.policies, schema: hook.schema }))
    .filter(([name, value]) => name !== 'queue' && name !== 'retries' && value !== null)
    .map(([name]) => name);
  if (others.length === 0) return hook;
  throw new TypeError(
    `${option}: the cluster cannot apply ${others.join(', ')} to the hook ${hook.type}; ` +
      'a hook can set only queue, retries, retryOn and noRetryOn',
  );
}
