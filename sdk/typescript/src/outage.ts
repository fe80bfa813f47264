// Notices the end of a network outage sooner than TCP does, which doubles its pause after each lost packet.
import { once } from 'node:events';
import { connect } from 'node:net';
import { race, sleep } from './timers.js';

/** Milliseconds before the first probe, and between two probes. */
const FIRST_PROBE = 500;
const PROBE_PERIOD = 1_000;

export function hostAndPort(address: string): { host: string; port: number } {
  const colon = address.lastIndexOf(':');
  return { host: address.slice(0, colon).replace(/^\[(.*)]$/, '$1'), port: Number(address.slice(colon + 1)) };
}

/**
 * Probes a silent node with new TCP connections. Returns true when its host accepts or refuses one after it has
 * missed one, and false when `signal` is aborted. A node that is only slow or frozen misses none.
 */
export async function outageEnds(address: string, signal: AbortSignal): Promise<boolean> {
  const pause = (milliseconds: number) =>
    sleep(milliseconds, false, { signal, ref: false }).catch(() => false);
  let hasMissed = false;
  await pause(FIRST_PROBE);
  while (!signal.aborted) {
    const period = pause(PROBE_PERIOD);
    const socket = connect(hostAndPort(address)).unref();
    const response = once(socket, 'connect').then(
      () => true,
      (error: NodeJS.ErrnoException) => error.code === 'ECONNREFUSED',
    );
    const isAnswered = await race([response, period]);
    socket.destroy();
    if (isAnswered && hasMissed) return !signal.aborted;
    hasMissed = !isAnswered;
    await period;
  }
  return false;
}
