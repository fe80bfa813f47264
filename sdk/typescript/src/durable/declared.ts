// Declares the bodies of steps and loops. A body that is older than an attempt cannot have captured its variables.
import type { Done, DurableFlow, StepContext } from './index.js';

/** Counts the declarations of this process, in all copies of this package. */
export const declarations = ((globalThis as Record<symbol, { count: number }>)[
  Symbol.for('dtask.declarations')
] ??= { count: 0 });

/** A body with its position among the declarations. It is not a function, so that no run calls it by mistake. */
export interface Declared<Kind, Body> {
  readonly declaredAs: Kind;
  readonly number: number;
  /** Call this in a unit test. */
  readonly body: Body;
}

export type StepBody<Input, Result> = (input: Input, context: StepContext) => Result | PromiseLike<Result>;

export type LoopBody<State, Result, Input> = (
  state: State,
  flow: DurableFlow,
  input: Input,
) => State | Done<Result> | PromiseLike<State | Done<Result>>;

/** The result of `step`. */
export type DeclaredStep<Input = void, Result = unknown> = Declared<'step', StepBody<Input, Result>>;

/** The result of `loop`. */
export type DeclaredLoop<State, Result, Input = void> = Declared<'loop', LoopBody<State, Result, Input>>;

/**
 * Declares a body for `flow.step`. Call it outside the durable function, so that the body gets data from its run
 * only through `input`. A body that uses its context must name it as a second parameter without a default.
 *
 * @example const pay = step((id: string, { idempotencyKey }) => bank.pay(id, idempotencyKey));
 */
export function step<Input = void, Result = void>(body: StepBody<Input, Result>): DeclaredStep<Input, Result>;
export function step(...given: unknown[]): unknown {
  return declare('step', given);
}

/** Declares a body for `flow.loop`. Call it outside the durable function, like `step`. */
export function loop<State, Result = never, Input = void>(
  body: LoopBody<State, Result, Input>,
): DeclaredLoop<State, Result, Input>;
export function loop(...given: unknown[]): unknown {
  return declare('loop', given);
}

function declare(kind: string, [body, ...others]: unknown[]): Declared<string, unknown> {
  if (typeof body !== 'function' || others.length > 0)
    throw new TypeError(`${kind}: pass only a function; its name and options belong in flow.${kind}(…)`);
  return { declaredAs: kind, number: ++declarations.count, body };
}
