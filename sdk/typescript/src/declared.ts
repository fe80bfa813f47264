// Remembers how this process has declared each task type, so that a call by name gets the same options.
import { isDeepStrictEqual } from 'node:util';
import { defined } from './options.js';
import type { Policies } from './task-fields.js';

/** The parts of a task's definition that become a part of each task of its type. */
export interface Declaration {
  readonly policies: Policies;
  readonly durable?: unknown;
}

/** `null` marks a type whose declarations differ. No entry is evicted, because a call would then lose its options. */
const declared = new Map<string, Declaration | null>();

export function declare(type: string, policies: Policies, durable: boolean): void {
  const [earlier, latest] = [declared.get(type), { policies, durable }];
  const agrees = earlier === undefined || (earlier && isDeepStrictEqual(formOf(earlier), formOf(latest)));
  declared.set(type, agrees ? latest : null);
}

/** Returns `undefined` for a type that this process has not declared. */
export function declarationOf(type: string): Declaration | undefined {
  const found = declared.get(type);
  if (found !== null) return found;
  throw new TypeError(
    `task ${type} is declared more than once with different options; pass the task itself instead of its name`,
  );
}

/** A module that is loaded again declares new hooks, so these are compared by their types. */
function formOf({ policies, durable }: Declaration): object {
  const [onFinish, onFailure] = [policies.onFinish, policies.onFailure].map((it) => Object(it).type ?? it);
  return defined({ ...policies, onFinish, onFailure, durable });
}
