// Remembers how this process has declared each task type, so that a call by name gets the same options.
import { isDeepStrictEqual } from 'node:util';
import type { StandardSchemaV1 } from '@standard-schema/spec';
import { defined } from './options.js';
import type { Policies } from './task-fields.js';

/** The parts of a task's definition that a submit uses. */
export interface Declaration {
  readonly type: string;
  readonly policies: Policies;
  readonly schema?: StandardSchemaV1 | undefined;
  readonly durable?: unknown;
}

/** `servers` is missing unless the task has a client of its own. */
type Entry = { declaration: Declaration; servers: string[] | undefined };

/** No type is evicted, because a call would then lose its options. */
const declared = new Map<string, Entry[]>();

export function declare(declaration: Declaration, servers: string[] | undefined): void {
  const earlier = declared.get(declaration.type) ?? [];
  const sameCluster = earlier.filter((it) => isDeepStrictEqual(it.servers, servers));
  // Two declarations that differ are enough to refuse the name.
  const differing = sameCluster.filter((it) => !agree(it.declaration, declaration)).slice(-1);
  const others = earlier.filter((it) => !sameCluster.includes(it));
  declared.set(declaration.type, [...others, ...differing, { declaration, servers }]);
}

/**
 * The declaration of a type, if this process has one. With the `servers` of a client, it prefers a declaration for
 * that cluster, and skips those for another.
 */
export function declarationOf(type: string, servers?: string[]): Declaration | undefined {
  const all = declared.get(type);
  if (!all) return undefined;
  const own = servers ? all.filter((it) => it.servers?.some((server) => servers.includes(server))) : all;
  const entries = own.length > 0 ? own : all.filter((it) => !it.servers);
  const latest = entries.at(-1)?.declaration;
  if (entries.every(({ declaration }) => agree(declaration, latest!))) return latest;
  throw new TypeError(
    `task ${type} is declared more than once with different options; pass the task itself instead of its name`,
  );
}

/** A module that is loaded again creates new hooks and schemas, so only the types of hooks are compared. */
function agree(first: Declaration, second: Declaration): boolean {
  const formOf = ({ policies, durable }: Declaration): object => {
    const [onFinish, onFailure] = [policies.onFinish, policies.onFailure].map((it) => Object(it).type ?? it);
    return defined({ ...policies, onFinish, onFailure, durable });
  };
  return first === second || isDeepStrictEqual(formOf(first), formOf(second));
}
