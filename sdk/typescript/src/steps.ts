// A task that is made of others, each of which begins when those before it have ended.
import { sharedClient, type ScheduleOptions, type SubmitOptions } from './client.js';
import { warnIfDeclared } from './declared.js';
import type { DTaskError } from './errors.js';
import { checkInput } from './input.js';
import { checkOptions, defined, warnIgnored } from './options.js';
import { specOf, type When } from './spec.js';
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

export interface StepOptions<Name extends string> extends StepPolicies {
  /** A step cannot have a hook. `null` leaves out the hook that its task declares. */
  onFinish?: null;
  onFailure?: null;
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
    if (typeof type !== 'string' && type.durable) {
      const advice = 'submit it by itself, and order it with afterTask';
      throw new TypeError(`step ${name}: the durable function ${type.type} cannot be a step; ${advice}`);
    }
    const { after, ...options } = defined(given);
    const own = typeof type === 'string' ? { type, policies: {}, schema: undefined } : type;
    const policies: Policies = { ...own.policies, ...options };
    if (typeof type === 'string')
      warnIfDeclared(type, options, STEP_POLICIES, "the workflow's inherited options or the defaults");
    const whole = OF_THE_WHOLE.find(
      (option) => (policies[option as keyof Policies] ?? undefined) !== undefined,
    );
    if (whole === 'onFinish' || whole === 'onFailure') {
      const advice = `pass { ${whole}: null } to add(), and the hook to submit() or schedule()`;
      throw new TypeError(`step ${name}: a step cannot have a hook; ${advice}`);
    }
    if (whole)
      throw new TypeError(`step ${name}: ${whole} is not a step option; pass it to submit() or schedule()`);
    checkOptions(`step ${name}`, given, { ...STEP_POLICIES, after: '["first"]' }, [
      'onFinish',
      'onFailure',
      ...LABELS,
    ]);
    for (const label of LABELS.filter((it) => it in options))
      warnIgnored(`task ${own.type}: ${label} has no effect on a step; pass it to submit() or schedule()`);
    const place = { type: own.type, name: 'input', step: name };
    const payload = serialize(input, place);
    const step = { ...specOf(own.type, payload, policies), name, after };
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
