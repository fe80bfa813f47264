// Decides which requests a test keeps away from the real cluster.
//
// The requests of a handler go to the scheduler that runs it, or are captured if there is none. While a test's
// scheduler runs, it also replaces the cluster of the environment and that of its tasks. Any other client has been
// given its address on purpose, for example that of a proxy, so it is captured only during `run` or `attempt`.
import { AsyncLocalStorage } from 'node:async_hooks';
import { isFromEnvironment, type Cluster } from '../access.js';
import { Client, callsOf } from '../client.js';
import { testing, type Substitute } from '../diversion.js';
import { Nodes } from '../nodes.js';
import type { Runnable } from '../task.js';

/** The running schedulers, oldest first, each with the clusters of its tasks' clients. */
const schedulers = new Map<Nodes, Cluster[]>();
/** The substitutes of the handlers that `run` or `attempt` is running now. */
const active: Substitute[] = [];
const handlers = new AsyncLocalStorage<Substitute | Nodes>();

/** Diverts requests to a test's scheduler, until the returned function is called. */
export function divertTo(servers: string[], tasks: Runnable[]): () => void {
  const nodes = new Nodes({ servers, access: undefined });
  const clusters = tasks.flatMap(({ client }) => (client instanceof Client ? [callsOf(client).cluster] : []));
  schedulers.set(nodes, clusters);
  testing.divert = divert;
  return () => {
    schedulers.delete(nodes);
    nodes.close();
  };
}

/** Calls `work`, and diverts the requests of everything that it starts to a substitute or a running scheduler. */
export function isolated<Result>(target: Substitute | string[], work: () => Result): Result {
  testing.divert = divert;
  return handlers.run(typeof target === 'function' ? target : schedulerAt(target)!, work);
}

/**
 * Captures the requests of the whole process until the returned function is called, because a handler may leave its
 * submit to other code, such as a timer that flushes a buffer.
 */
export function divertAll(substitute: Substitute): () => void {
  active.push(substitute);
  return () => void active.splice(active.indexOf(substitute), 1);
}

function divert(cluster: Cluster): Substitute | Nodes | undefined {
  if (schedulerAt(cluster.servers)) return undefined;
  const replacing = [...schedulers].findLast(
    ([, own]) => isFromEnvironment(cluster) || own.includes(cluster),
  );
  return handlers.getStore() ?? replacing?.[0] ?? active.at(-1);
}

function schedulerAt(servers: string[]): Nodes | undefined {
  return [...schedulers.keys()].find(({ cluster }) => servers.some((it) => cluster.servers.includes(it)));
}
