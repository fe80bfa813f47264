// A task that is made of others, each of which begins when those before it have ended.
import { sharedClient, type ScheduleOptions, type SubmitOptions, type Submitted } from './client.js';
import type { DTaskError } from './errors.js';
import { inputError } from './input.js';
import { specOf, type Policies, type StepPolicies, type When } from './spec.js';
import type { Task } from './task.js';
import type { Draft } from './wire/message.js';
import type { Step } from './wire/schema.js';

const OF_THE_WHOLE = [
  'deadline',
  'broadcast',
  'afterTask',
  'notify',
  'lateAfter',
  'retain',
  'overlap',
] as const;

export interface StepOptions<Name extends string> extends StepPolicies {
  /** Steps that must have ended first. */
  after?: Name[];
}

/** Steps so far. Each can only come after those added before it: so a misspelt name, or a cycle, does not compile. */
export class Steps<Name extends string = never> {
  constructor(
    readonly steps: Draft<Step>[],
    /** Validate the inputs of the steps that have a schema. They run at submit, because a schema may be async. */
    readonly checks: (() => Promise<DTaskError | undefined>)[] = [],
  ) {}

  /** These and one more. What neither its type nor the options say, it has from its task. */
  add<Next extends string, Input, Output>(
    name: Next,
    type: Task<Input, Output, never> | string,
    input: Input,
    { after, ...options }: StepOptions<Name> = {},
  ): Steps<Name | Next> {
    const own = typeof type === 'string' ? { type, policies: {}, schema: undefined } : type;
    const policies: Policies = { ...own.policies, ...options };
    const whole = OF_THE_WHOLE.find((option) => policies[option] !== undefined);
    if (whole)
      throw new TypeError(`step ${name}: ${whole} is not a step option; pass it to submit() or schedule()`);
    const spec = specOf(own.type, input, policies);
    const { schema } = own;
    const checks = schema
      ? [() => inputError(`${own.type} in step ${name}`, schema, input, spec.payload!)]
      : [];
    return new Steps([...this.steps, { ...spec, name, after }], [...this.checks, ...checks]);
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
