// What a task may say of itself, and the wire's words for it.
import { toBytes } from './json.js';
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

/** Each option of these types: the compiler sees to it that none is missing. */
type Known<Options> = Record<Options extends unknown ? keyof Options : never, true>;

const POLICIES: Known<Policies> = {
  queue: true,
  priority: true,
  retries: true,
  timeout: true,
  backoff: true,
  key: true,
  queueTimeout: true,
  delivery: true,
  require: true,
  prefer: true,
  slots: true,
  onUpstreamFailure: true,
  deadline: true,
  broadcast: true,
  afterTask: true,
  notify: true,
  lateAfter: true,
  retain: true,
  name: true,
  owner: true,
  tags: true,
  overlap: true,
};
const BACKOFF: Known<Policies['backoff']> = { kind: true, base: true, max: true };
const WHEN: Known<When> = {
  at: true,
  in: true,
  every: true,
  from: true,
  cron: true,
  timezone: true,
  except: true,
  dstGap: true,
  dstFold: true,
  startsAt: true,
  endsAt: true,
  maxRuns: true,
  jitter: true,
  misfire: true,
  catchUp: true,
  pauseAfterFailures: true,
};
const SHAPES = {
  backoff: '{ kind: "fixed", base: "5s" }',
  require: '{ gpu: "a100" }',
  prefer: '{ zone: "b" }',
  notify: '{ failure: "https://hooks.example/ops" }',
  tags: '{ team: "shop" }',
};

/** For programs whose types nobody has checked. */
function check(policies: Policies, when?: When): void {
  for (const [option, shape] of Object.entries(SHAPES)) {
    const given = policies[option as keyof typeof SHAPES] ?? {};
    if (typeof given !== 'object' || Array.isArray(given))
      throw new TypeError(`${option} must be an object such as ${shape}`);
  }
  refuseUnknown(policies, POLICIES);
  refuseUnknown(policies.backoff ?? {}, BACKOFF);
  refuseUnknown(when ?? {}, WHEN);
}

function refuseUnknown(given: object, known: object): void {
  const unknown = Object.keys(given).find((option) => !Object.hasOwn(known, option));
  if (unknown)
    throw new TypeError(`unknown option ${unknown}; expected one of ${Object.keys(known).join(', ')}`);
}

/** The wire's word for a task of this type. */
export function specOf(type: string, input: unknown, policies: Policies, when?: When): Draft<TaskSpec> {
  check(policies, when);
  const { queue, priority, retries, timeout, backoff, key, name, owner, tags, overlap } = policies;
  return {
    type,
    payload: toBytes(input),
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
    tags,
    overlap,
    queueTimeout: optional(millis, policies.queueTimeout),
    deadline: optional(millis, policies.deadline),
    lateAfter: optional(millis, policies.lateAfter),
    retain: policies.retain === 'forever' ? -1 : optional(millis, policies.retain),
    delivery: policies.delivery,
    require: policies.require,
    prefer: policies.prefer,
    slots: policies.slots,
    onUpstreamFailure: policies.onUpstreamFailure,
    broadcast: policies.broadcast,
    afterTask: policies.afterTask,
    notify: policies.notify,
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
