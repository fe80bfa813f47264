// A task that is made of others, each of which begins when those before it have ended.
import { sharedClient, type ScheduleOptions, type SubmitOptions } from './client.js';
import { declarationOf, type Declaration } from './declared.js';
import type { DTaskError } from './errors.js';
import { checkInput } from './input.js';
import { checkOptions, defined, overlay } from './options.js';
import { refuseEmpty, specOf, type When } from './spec.js';
import type { Submitted } from './submitted.js';
import { POLICIES, STEP_POLICIES, type Policies, type StepPolicies } from './task-fields.js';
import type { Task } from './task.js';
import { serialize } from './values.js';
import type { Draft } from './wire/message.js';
import type { Step } from './wire/schema.js';

/** A step has those of its workflow. Its task type may have them, for when it is submitted alone. */
const LABELS = ['name', 'owner', 'tags'];
/** The other options that only a whole task can have. */
const OF_THE_WHOLE = Object.keys(POLICIES).filter((it) => !(it in STEP_POLICIES) && !LABELS.includes(it));

/** A step cannot have the other options of a task, such as hooks. `null` leaves out one that its task declares. */
type LeftOut = { [Name in Exclude<keyof Policies, keyof StepPolicies | 'name' | 'owner' | 'tags'>]?: null };

export interface StepOptions<Name extends string> extends StepPolicies, LeftOut {
  /** Steps that must have ended first. */
  after?: Name[];
}

/** Steps so far. Each can only come after those added before it: so a misspelt name, or a cycle, does not compile. */
export class Steps<Name extends string = never> {
  constructor(
    readonly steps: Draft<Step>[],
    /** Check the inputs of the steps. They run at submit, because a schema may be async. */
    readonly checks: (() => Promise<DTaskError | undefined>)[] = [],
  ) {}

  /** These and one more. What neither its type nor the options say, it has from its task. */
  add<Next extends string, Input, Output>(
    name: Next,
    type: Task<Input, Output, never> | string,
    input: Input,
    given: StepOptions<Name> = {},
  ): Steps<Name | Next> {
    const own: Declaration =
      typeof type === 'string' ? (declarationOf(type) ?? { type, policies: {} }) : type;
    if (own.durable) {
      const advice = 'submit it by itself, and order it with afterTask';
      throw new TypeError(`step ${name}: the durable function ${own.type} cannot be a step; ${advice}`);
    }
    const { after, ...options } = defined(given);
    const policies: Record<string, unknown> = overlay(own.policies, options);
    for (const option of [...OF_THE_WHOLE, ...LABELS.filter((it) => it in options)]) {
      if ((policies[option] ?? null) !== null) {
        const what = option === 'onFinish' || option === 'onFailure' ? 'a hook' : `the option ${option}`;
        const advice = `pass { ${option}: null } to add(), and ${what} to submit() or schedule()`;
        throw new TypeError(`step ${name}: a step cannot have ${what}; ${advice}`);
      }
      delete policies[option];
    }
    checkOptions(`step ${name}`, given, { ...STEP_POLICIES, after: '["first"]' }, [
      ...OF_THE_WHOLE,
      ...LABELS,
    ]);
    const place = { type: own.type, name: 'input', step: name };
    const payload = serialize(input, place);
    const step = { ...specOf(own.type, payload, policies), name, after };
    refuseEmpty(own.type, step);
    const check = () => checkInput(place, own.schema, input, payload);
    return new Steps([...this.steps, step], [...this.checks, check]);
  }

  /** Has the cluster run them, as one task. */
  submit(options?: SubmitOptions): Promise<Submitted> {
    return sharedClient().submit(this, undefined, options);
  }

  /** Has the cluster run them by a schedule of this id. */
  schedule(id: string, when: When, options?: ScheduleOptions): Promise<Submitted> {
    return sharedClient().schedule(id, when, this, undefined, options);
  }
}

/** No steps yet: `steps().add(…).add(…)`. */
export function steps(): Steps {
  return new Steps([]);
}
