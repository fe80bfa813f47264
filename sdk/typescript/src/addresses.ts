// Connects to a name with several addresses. Unlike Node.js, it does not abandon a slow one to try the next.
import dns from 'node:dns';
import { isIP } from 'node:net';
import { any, clearTimeout, setImmediate, setTimeout } from './timers.js';

/** Milliseconds after which the next address is tried as well. */
const STAGGER = 200;

/** The IP addresses of a host, or none if they take more than `within` milliseconds or `signal` is aborted. */
export async function addressesOf(host: string, within: number, signal?: AbortSignal): Promise<string[]> {
  if (isIP(host)) return [host];
  let giveUp = (): void => {};
  const timer = setTimeout(() => setImmediate(giveUp), within);
  try {
    return await new Promise((resolve, reject) => {
      signal?.addEventListener('abort', (giveUp = () => resolve([])));
      const hints = process.platform === 'win32' ? 0 : dns.ADDRCONFIG;
      dns.lookup(host, { all: true, hints }, (error, all) =>
        error ? reject(error) : resolve(all.map(({ address }) => address)),
      );
    });
  } finally {
    clearTimeout(timer);
    signal?.removeEventListener('abort', giveUp);
  }
}

/** Returns the first connection that opens and closes the others, or throws an `AggregateError`. */
export async function race<Opened extends { close(): void }>(
  addresses: string[],
  open: (address: string, signal: AbortSignal) => Promise<Opened>,
  signal?: AbortSignal,
): Promise<Opened> {
  const stops: AbortController[] = [];
  const stopAll = () => stops.forEach((it) => it.abort());
  const tries: Promise<Opened>[] = [];
  let winner: Opened | undefined;
  signal?.addEventListener('abort', stopAll);
  try {
    for (const address of addresses) {
      if (winner || signal?.aborted) break;
      stops.push(new AbortController());
      const tried = open(address, stops.at(-1)!.signal).then((opened) => {
        if (winner) opened.close();
        stopAll();
        return (winner ??= opened);
      });
      tries.push(tried);
      let timer: NodeJS.Timeout | undefined;
      await new Promise((next) => {
        timer = setTimeout(next, STAGGER);
        tried.then(next, next);
      });
      clearTimeout(timer);
    }
    return await any(tries);
  } finally {
    signal?.removeEventListener('abort', stopAll);
  }
}
