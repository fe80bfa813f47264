// What a task may say of itself, and the wire's words for it.
import { checkOptions, defined, warnIgnored, type Known } from './options.js';
import { micros, millis, optional, type Duration, type Moment } from './times.js';
import type { Draft } from './wire/message.js';
import type {
  Backoff,
  Delivery,
  DstFold,
  DstGap,
  Misfire,
  OnUpstreamFailure,
  Overlap,
  TaskSpec,
} from './wire/schema.js';

type Word<Enum> = Exclude<Enum, 'unspecified'>;

/** How a task or a step runs. What is left out has the cluster's default. */
export interface StepPolicies {
  /** The line that its runs stand in; "default" unless told. */
  queue?: string;
  /** 0 to 9; 9 goes first. Default: 5. */
  priority?: number;
  /** Further attempts after the first. Default: 3. */
  retries?: number;
  /** The longest that one attempt may run. Default: a day. */
  timeout?: Duration;
  /** How the wait between attempts grows: from `base` (1 s) to `max` (10 min). */
  backoff?: { kind?: Word<Backoff>; base?: Duration; max?: Duration };
  /** Tasks of a queue that share it run one at a time. */
  key?: string;
  /** It fails when it has waited this long for a worker. */
  queueTimeout?: Duration;
  /** Whether an attempt may follow one whose end nobody knows. Default: at_least_once. */
  delivery?: Word<Delivery>;
  /** Labels that its worker must have. */
  require?: Record<string, string>;
  /** Labels that choose among the workers that have room. */
  prefer?: Record<string, string>;
  /** How many of a worker's slots it takes. Default: 1. */
  slots?: number;
  /** What follows when something before it has not succeeded. Default: skip; `only` makes it a clean-up. */
  onUpstreamFailure?: Word<OnUpstreamFailure>;
}

/** How a task runs, as a whole. */
export interface Policies extends StepPolicies {
  /** A run fails when it has not ended this long after its time, retries included. */
  deadline?: Duration;
  /** It runs on every worker that could run it. */
  broadcast?: boolean;
  /** Ids of tasks whose ends it waits for, and whose results it is given. */
  afterTask?: string[];
  /** URLs that are sent a POST. Default: the cluster's defaults, which `{ default: 'none' }` opts out of. */
  notify?: {
    failure?: string;
    recovered?: string;
    late?: string;
    missed?: string;
    overlap?: string;
    default?: 'none';
  };
  /** A run is late when it has not started this long after its time. Default: 10 min. */
  lateAfter?: Duration;
  /** History forgets a run this long after its end, or never with `'forever'`. Default: the cluster's. */
  retain?: Duration;
  /** For people; the id unless told. */
  name?: string;
  /** The team that it belongs to. */
  owner?: string;
  /** More to find it by. */
  tags?: Record<string, string>;
  /** What follows when a run is due while another one has not ended. */
  overlap?: Word<Overlap>;
}

/** When a task runs: once, or again and again. */
export type When =
  | { at: Moment }
  | { in: Duration }
  | ({ every: Duration; from?: 'start' | 'finish' } & Recurring)
  | ({
      /** Five fields from minute to day of week, six with seconds in front, or `@daily` and the like. */
      cron: string;
      /** An IANA name such as "Europe/Paris". Default: UTC. */
      timezone?: string;
      /** Dates on which nothing fires: "2026-12-25", or "12-25" for each year. */
      except?: string[];
      dstGap?: Word<DstGap>;
      dstFold?: Word<DstFold>;
    } & Recurring);

interface Recurring {
  startsAt?: Moment;
  endsAt?: Moment;
  maxRuns?: number;
  /** Each run starts up to this long after its fire time. */
  jitter?: Duration;
  /** What follows fire times that passed without their run. Default: the latest one runs. */
  misfire?: Word<Misfire>;
  /** A fire time that is older than this never runs. Default: a day. */
  catchUp?: Duration;
  /** So many failed runs in a row pause the task. */
  pauseAfterFailures?: number;
}

export const STEP_POLICIES: Known<StepPolicies> = {
  queue: true,
  priority: true,
  retries: true,
  timeout: true,
  backoff: '{ kind: "fixed", base: "5s" }',
  key: true,
  queueTimeout: true,
  delivery: true,
  require: '{ gpu: "a100" }',
  prefer: '{ zone: "b" }',
  slots: true,
  onUpstreamFailure: true,
};
export const POLICIES: Known<Policies> = {
  ...STEP_POLICIES,
  deadline: true,
  broadcast: true,
  afterTask: '["import-42"]',
  notify: '{ failure: "https://hooks.example/ops" }',
  lateAfter: true,
  retain: true,
  name: true,
  owner: true,
  tags: '{ team: "shop" }',
  overlap: true,
};
const BACKOFF: Known<Policies['backoff']> = { kind: true, base: true, max: true };
const RECURRING: Known<Recurring> = {
  startsAt: true,
  endsAt: true,
  maxRuns: true,
  jitter: true,
  misfire: true,
  catchUp: true,
  pauseAfterFailures: true,
};
/** The options of each kind of `When`, by the option that selects it. */
const KINDS = {
  at: { at: true },
  in: { in: true },
  every: { every: true, from: true, ...RECURRING },
  cron: { cron: true, timezone: true, except: '["12-25"]', dstGap: true, dstFold: true, ...RECURRING },
} as const;
const WHEN: Known<When> = { ...KINDS.at, ...KINDS.in, ...KINDS.every, ...KINDS.cron };

/** Returns the options that are given, or throws unless they describe exactly one kind of `When`. */
export function checkWhen(call: string, when: unknown): When {
  checkOptions(call, when, WHEN);
  // A configuration file has `null` for an option that is not set.
  const given = Object.entries(when ?? {}).filter(([, value]) => value !== undefined && value !== null);
  const names = given.map(([name]) => name);
  const [kind, second] = names.filter((name) => Object.hasOwn(KINDS, name)) as (keyof typeof KINDS)[];
  if (!kind) throw new TypeError(`${call}: no time is given; pass one of at, in, every or cron`);
  if (second) throw new TypeError(`${call}: ${kind} and ${second} contradict each other; pass only one`);
  const isZoneIgnored = kind !== 'cron' && names.includes('timezone');
  if (isZoneIgnored) warnIgnored('timezone has no effect without cron; remove it, or use cron');
  const unused = names.find((name) => name !== 'timezone' && !Object.hasOwn(KINDS[kind], name));
  if (unused) {
    const kinds = Object.entries(KINDS).flatMap(([name, options]) => (unused in options ? [name] : []));
    throw new TypeError(
      `${call}: ${unused} has no effect with ${kind}; remove it, or use ${kinds.join(' or ')}`,
    );
  }
  return Object.fromEntries(given) as When;
}

/** The wire's word for a task of this type. */
export function specOf(type: string, payload: Buffer, policies: Policies, when?: When): Draft<TaskSpec> {
  checkOptions(`task ${type}`, policies, POLICIES);
  checkOptions(`backoff of task ${type}`, policies.backoff, BACKOFF);
  const { queue, priority, retries, timeout, backoff, key, name, owner, tags, overlap } = policies;
  return {
    type,
    payload,
    queue,
    priority,
    maxRetries: retries,
    timeout: optional(millis, timeout),
    backoff: backoff?.kind,
    backoffBase: optional(millis, backoff?.base),
    backoffMax: optional(millis, backoff?.max),
    key,
    name,
    owner,
    tags: optional(defined, tags),
    overlap,
    queueTimeout: optional(millis, policies.queueTimeout),
    deadline: optional(millis, policies.deadline),
    lateAfter: optional(millis, policies.lateAfter),
    retain: policies.retain === 'forever' ? -1 : optional(millis, policies.retain),
    delivery: policies.delivery,
    require: optional(defined, policies.require),
    prefer: optional(defined, policies.prefer),
    slots: policies.slots,
    onUpstreamFailure: policies.onUpstreamFailure,
    broadcast: policies.broadcast,
    afterTask: policies.afterTask,
    notify: optional(defined, policies.notify),
    ...(when && schedule(when)),
  };
}

function schedule(when: When): Draft<TaskSpec> {
  if ('at' in when) return { at: micros(when.at) };
  if ('in' in when) return { at: (Date.now() + millis(when.in)) * 1_000 };
  const { startsAt, endsAt, maxRuns, jitter, misfire, catchUp, pauseAfterFailures } = when;
  const recurring: Draft<TaskSpec> = {
    startsAt: optional(micros, startsAt),
    endsAt: optional(micros, endsAt),
    maxRuns,
    jitter: optional(millis, jitter),
    misfire,
    catchUp: optional(millis, catchUp),
    pauseAfterFailures,
  };
  if ('every' in when) return { ...recurring, every: millis(when.every), everyFrom: when.from };
  const { cron, timezone, except, dstGap, dstFold } = when;
  return { ...recurring, cronExpr: cron, timezone, except, dstGap, dstFold };
}
