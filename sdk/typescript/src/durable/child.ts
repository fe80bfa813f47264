// Children and compensations of a durable function: their types, and their form in a journal write.
import { inspect } from 'node:util';
import type { Blobs } from '../blobs/blobs.js';
import { declarationOf, type Declaration } from '../declared.js';
import type { OutputOf } from '../drafts.js';
import { USE_STORE } from '../errors.js';
import { checkInput } from '../input.js';
import type { Json } from '../json.js';
import { checkOptions, overlay, type Known } from '../options.js';
import { specOf } from '../spec.js';
import { POLICIES, STEP_POLICIES, type Policies, type StepPolicies } from '../task-fields.js';
import type { Task } from '../task.js';
import type { Duration } from '../times.js';
import { serialize, type Place } from '../values.js';
import { TaskSpec } from '../wire/schema.js';

const PAYLOAD_BYTES_MAX = 1 << 20;

type ChildPolicies = StepPolicies & Pick<Policies, 'owner' | 'tags' | 'deadline' | 'retain'>;
const CHILD: Known<ChildPolicies> = {
  ...STEP_POLICIES,
  owner: true,
  tags: POLICIES.tags,
  deadline: true,
  retain: true,
};
const NOT_FOR_CHILDREN = Object.keys(POLICIES).filter((it) => !(it in CHILD));

/** A task type, or its name if its definition cannot be imported. */
export type ChildType<Input = any, Output = any> = Task<Input, Output, never> | string;

/**
 * Options over those of the task's definition. A child cannot have the other options of a task, such as hooks.
 * `null` leaves out one that its task declares.
 */
export type ChildOptions = ChildPolicies & { [Name in Exclude<keyof Policies, keyof ChildPolicies>]?: null };

/** The option of each call whose input a replay compares with the recorded one. */
export interface InputOptions {
  /**
   * Takes the recorded entry whatever the input is now, for example if it contains a timestamp. A step or a loop
   * may then also have a closure as its body, and any value as its input.
   */
  anyInput?: boolean | undefined;
}

/** The result of `Flow.start`. Inside a loop, it is valid until its iteration ends. */
export interface ChildHandle<Output = unknown> {
  /** The full name of the child's entry in the journal. */
  readonly name: string;
  /** Exists only as a type. */
  readonly '~returns'?: Output;
}

/** The result of `DurableFlow.start`. */
export interface StartedChild<Output = unknown> extends ChildHandle<Output> {
  /** The id of the child's task. It throws if the child was started before the upgrade to 0.4.0. */
  readonly id: string;
}

/** A task in a `Race`. */
export type Candidate<Type = ChildType> = ChildOptions & {
  type: Type;
  input: Type extends Task<infer Input, any, never> ? Input : unknown;
};

/** The argument of `Flow.first`: 1 to 99 tasks and events with distinct keys. An event's key is its name. */
export interface Race<Types, Event extends string> extends InputOptions {
  tasks?: { [Key in keyof Types]: Candidate<Types[Key]> } | undefined;
  events?: readonly Event[] | undefined;
  timeout?: Duration | undefined;
}

/** The result of `Flow.first`. Comparing `key` narrows the type of `value`. */
export type Winner<Types, Event extends string> =
  | {
      [Key in keyof Types]: { key: `${Key & (string | number)}`; value: Json<OutputOf<Types[Key]>> };
    }[keyof Types]
  | { [Key in Event]: { key: Key; value: unknown } }[Event];

/** Encodes the tasks of one call. Each method throws if the function has passed something invalid. */
export class ChildTask {
  readonly type: string;
  readonly #call: string;
  readonly #task: Task<unknown, unknown, never> | undefined;
  readonly #options: ChildOptions | undefined;

  constructor(call: string, type: ChildType, options: ChildOptions | undefined) {
    this.#call = `\`${call}\``;
    this.#task = typeof type === 'string' ? undefined : type;
    this.#options = options;
    this.type = typeof type === 'string' ? type : type?.policies && type.type;
    if (this.type) return;
    const got = inspect(type, { depth: -1 });
    throw new TypeError(`${this.#call}: expected a task or the name of a task type, got ${got}`);
  }

  checkOptions(): void {
    checkOptions(this.#call, this.#options, CHILD, NOT_FOR_CHILDREN);
  }

  /** The encoded `TaskSpec`, without a payload. */
  spec(): Buffer {
    const declared = this.#declared;
    // As for a workflow step, a declared display name applies only when the task is submitted by itself.
    const given = overlay(declared?.policies, { name: null, ...this.#options });
    const policies = Object.fromEntries(Object.entries(given).filter((it) => (it[1] ?? null) !== null));
    const refused = NOT_FOR_CHILDREN.find((option) => option in policies);
    if (refused) {
      throw new TypeError(
        `${this.#call}: a child or compensation cannot have the option ${refused}; pass { ${refused}: null }`,
      );
    }
    const durable = declared?.durable ? true : undefined;
    return TaskSpec.encode({ ...specOf(this.type, Buffer.alloc(0), policies), payload: undefined, durable });
  }

  payload(entry: string, input: unknown, blobs: Blobs): Buffer {
    const payload = serialize(input, this.#place(entry));
    if (payload.length <= PAYLOAD_BYTES_MAX || blobs.takes(payload, this.type)) return payload;
    throw new RangeError(
      `PAYLOAD_TOO_LARGE: the input of \`${entry}\` has ${payload.length} bytes, but the limit is ` +
        `${PAYLOAD_BYTES_MAX}; ${USE_STORE}`,
    );
  }

  /** Applies the task's schema and the rule for values, as a submit does. */
  async check(entry: string, input: unknown, payload: Uint8Array): Promise<void> {
    const error = await checkInput(this.#place(entry), this.#declared?.schema, input, payload);
    if (error) throw error;
  }

  /** A replay that creates no child does not read this. */
  get #declared(): Declaration | undefined {
    return this.#task ?? declarationOf(this.type);
  }

  #place(step: string): Place {
    return { type: this.type, name: 'input', step };
  }
}
