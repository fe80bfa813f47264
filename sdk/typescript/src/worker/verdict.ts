// Applies the retry rules to a thrown value, which may be a group of errors or wrap another error.
import { StoreError } from '../blobs/store.js';
import { isInstance, type Class } from '../classes.js';
import { Again, ChildFailed, Fail, Retry } from '../errors.js';
import { isInexact } from '../results.js';
import { isOwnSuccessor } from '../submit-checks.js';
import type { RetryRules } from '../task.js';

/** In a group, the earliest of these wins. */
const ACTIONS = ['fail', 'retry after', 'retry', 'again'] as const;

export interface Verdict {
  action: (typeof ACTIONS)[number];
  /** The delay of a `Retry` or an `Again`, in milliseconds. */
  after?: number;
  /** The thrown value, or the member of a group that decides. */
  error: unknown;
}

export function verdictOf(error: unknown, rules: RetryRules, groups = new Set<unknown>()): Verdict {
  if (error instanceof Again) return { action: 'again', after: error.after, error };
  if (error instanceof Retry) return { action: 'retry after', after: error.after, error };
  const { retryOn, noRetryOn } = rules;
  if (isOneOf(error, [Fail, ChildFailed])) return { action: 'fail', error };
  // A retry would repeat the handler's work, and end in the same refusal.
  if (isInexact(error) || isOwnSuccessor(error)) return { action: 'fail', error };
  // The rules describe the handler's own errors, so only a rule that names this class applies to it.
  if (error instanceof StoreError)
    return { action: noRetryOn?.includes(StoreError) ? 'fail' : 'retry', error };
  const isAllowed = !retryOn || isOneOf(error, retryOn);
  const own: Verdict = { action: isAllowed && !isOneOf(error, noRetryOn) ? 'retry' : 'fail', error };
  groups.add(error);
  const members = membersOf(error).filter((it) => !groups.has(it) || membersOf(it).length === 0);
  // Every group is an `Error`, so only a narrower class is a rule about the group itself.
  const isNamed = (list: readonly Class[] = []) => list.some((it) => it !== Error && isInstance(error, it));
  if (members.length === 0 || isNamed(noRetryOn)) return own;
  const verdict = members
    .map((it) => verdictOf(it, isAllowed ? { noRetryOn } : rules, groups))
    .reduce(stronger);
  return verdict.action === 'retry' && (isNamed(retryOn) || isOneOf(error, noRetryOn)) ? own : verdict;
}

/** Some libraries have an `AggregateError` of their own, so the name counts too. */
function membersOf(value: unknown): unknown[] {
  const group = Object(value);
  const isGroup = isInstance(value, AggregateError) || group.name === 'AggregateError';
  return isGroup && Array.isArray(group.errors) ? group.errors : [];
}

function stronger(first: Verdict, second: Verdict): Verdict {
  if (first.action === second.action) return (second.after ?? 0) > (first.after ?? 0) ? second : first;
  return ACTIONS.indexOf(second.action) < ACTIONS.indexOf(first.action) ? second : first;
}

function isOneOf(value: unknown, classes: readonly Class[] = []): boolean {
  return classes.some((it) => isInstance(value, it));
}
