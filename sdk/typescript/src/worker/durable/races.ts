// Replays a `first`: a race between children, events and a timeout.
import type { Candidate, ChildType, Race } from '../../durable/child.js';
import { TimedOut } from '../../errors.js';
import { checkOptions, type Known } from '../../options.js';
import { millis, optional } from '../../times.js';
import type { Engine } from './engine.js';
import { read, type Entry } from './entries.js';
import type { Child, Tasks } from './tasks.js';
import { newWait } from './waits.js';

type AnyRace = Race<Record<string, ChildType>, string>;
/** A candidate with its key as the function gave it, and its full name. It is an event unless it has a child. */
type Entrant = { key: string; name: string; child?: Child };

const CANDIDATES_MAX = 99;
const RACE: Known<AnyRace> = {
  tasks: '{ key: { type, input } }',
  events: '["approval"]',
  timeout: true,
  anyInput: true,
};

export async function first(engine: Engine, tasks: Tasks, given: string, race: AnyRace): Promise<unknown> {
  const { calls, halts, reader } = engine;
  const name = reader.name(given);
  const recorded = reader.take(name, 'first');
  if (!recorded) reader.checkAllRead(`reached the new race \`${name}\``, 'first');
  const entrants = entrantsOf(engine, tasks, name, race);
  const [decision, ...entries] = recorded
    ? [recorded, ...readEntrants(engine, tasks, name, entrants)]
    : await writeRace(engine, tasks, name, entrants, race);
  for (const [at, { child }] of entrants.entries()) if (child) tasks.add(entries[at]!, child.task.type);
  if (decision.state === 'pending') throw calls.suspend(name);
  if (decision.state === 'timed_out') throw new TimedOut(`timed out waiting for the race \`${name}\``);
  const won = Buffer.from(decision.value).toString();
  const at = entrants.findIndex((it) => it.name === `${name}/${won}`);
  if (at < 0) throw halts.diverge(`reached the race \`${name}\` without its recorded winner \`${won}\``);
  const [{ key, child }, winner] = [entrants[at]!, entries[at]!];
  if (winner.state === 'pending') throw calls.suspend(name);
  const value = child ? tasks.resultOf(winner, child.task.type) : read(winner);
  return { key, value };
}

/** Checks the argument of `first`. The events come before the children. */
function entrantsOf({ halts, reader }: Engine, tasks: Tasks, name: string, race: AnyRace): Entrant[] {
  halts.orRefuse(() => checkOptions(`the race \`${name}\``, race, RACE));
  const named = (key: string) => ({ key, name: reader.checkLength(`${name}/${reader.escaped(key)}`) });
  const entrants: Entrant[] = Array.from(race?.events ?? [], named);
  for (const [key, candidate] of Object.entries<Candidate>(race?.tasks ?? {})) {
    if (!candidate?.type || 'policies' in candidate)
      throw halts.fail(`the candidate \`${key}\` of \`${name}\` is invalid; pass { type, input }`);
    const { type, input, ...options } = { anyInput: race.anyInput, ...candidate };
    const entrant = named(key);
    entrants.push({ ...entrant, child: tasks.parse(entrant.name, { type, input, options }) });
  }
  if (entrants.length === 0 || entrants.length > CANDIDATES_MAX)
    throw halts.fail(
      `the race \`${name}\` has ${entrants.length} candidates; pass 1 to ${CANDIDATES_MAX} tasks and events`,
    );
  const repeated = entrants.find((it, at) => entrants.findIndex(({ name }) => name === it.name) !== at);
  if (repeated)
    throw halts.fail(`the race \`${name}\` has the key \`${repeated.key}\` twice; use distinct keys`);
  return entrants;
}

function readEntrants({ halts, reader }: Engine, tasks: Tasks, race: string, entrants: Entrant[]): Entry[] {
  const entries = entrants.map(({ key, name, child }) => {
    const entry = reader.take(name, child ? 'child' : 'event');
    if (!entry) throw halts.diverge(`reached the race \`${race}\` with the new candidate \`${key}\``);
    if (child) tasks.compare(child, entry);
    return entry;
  });
  const [removed] = reader.unreadBelow(race);
  if (removed)
    throw halts.diverge(`reached the race \`${race}\` without its recorded candidate \`${removed}\``);
  return entries;
}

/** Returns the entry of the race, followed by those of its candidates. */
async function writeRace(
  { halts, writer }: Engine,
  tasks: Tasks,
  name: string,
  entrants: Entrant[],
  { timeout }: AnyRace,
): Promise<[Entry, ...Entry[]]> {
  writer.checkMayStart(name);
  const ms = halts.orFail(() => optional(millis, timeout));
  const entries: [Entry, ...Entry[]] = [newWait(halts, name, 'first', ms)];
  const specs: Buffer[] = [];
  for (const { name, child } of entrants) {
    entries.push(
      child ? { ...(await tasks.newEntry(child)), task: specs.length } : newWait(halts, name, 'event'),
    );
    if (child) specs.push(halts.orFail(() => child.task.spec()));
  }
  const { waits } = await writer.commit({ entries, tasks: specs });
  entries.splice(0, waits.length, ...waits);
  return entries;
}
