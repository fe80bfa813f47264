// What several tests need: free ports, and the program as a process that can be killed and started again.
import { execFileSync, spawn, type ChildProcess } from 'node:child_process';
import { randomInt, randomUUID } from 'node:crypto';
import { once } from 'node:events';
import { mkdtempSync } from 'node:fs';
import { connect, createServer } from 'node:net';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import type { TestContext } from 'node:test';
import { setTimeout as sleep } from 'node:timers/promises';
import { BatchRefused, type DTaskError, type Submitted } from 'dtask';

const program = process.env['DTASK_BIN'] || 'dtask';

export function temporary(): string {
  return mkdtempSync(join(tmpdir(), 'dtask-test-'));
}

/** An address that nobody listens at; below the ports that systems give to whoever names none. */
export async function freeAddress(): Promise<string> {
  for (;;) {
    const port = randomInt(20_000, 32_000);
    const server = createServer().listen(port, '127.0.0.1');
    const isFree = await once(server, 'listening').then(
      () => true,
      () => false,
    );
    server.close();
    if (isFree) return `127.0.0.1:${port}`;
  }
}

export async function isListening(address: string): Promise<boolean> {
  const socket = connect(Number(address.split(':')[1]), '127.0.0.1');
  const isOpen = await once(socket, 'connect').then(
    () => true,
    () => false,
  );
  socket.destroy();
  return isOpen;
}

/** Runs a command of the program to its end. */
export function dtask(...words: string[]): string {
  return execFileSync(program, words, { encoding: 'utf8' });
}

/** Starts a command of the program; it ends with this process. */
export function start(...words: string[]): ChildProcess {
  const child = spawn(program, words, { stdio: 'ignore' });
  process.once('exit', () => child.kill('SIGKILL'));
  return child;
}

/** Starts a worker with a queue of its own, and starts it again whenever it exits. */
export function supervised(t: TestContext, servers: readonly string[], command: string[], lease = '90s') {
  const queue = randomUUID();
  const settings = { DTASK_SERVER: servers.join(), DTASK_QUEUE: queue, DTASK_NAME: queue };
  const env = { ...process.env, ...settings, DTASK_LEASE: lease };
  const exits: (number | string | null)[] = [];
  const launch = (): ChildProcess =>
    spawn(command[0]!, command.slice(1), { env, stdio: 'ignore' }).on('exit', (code, signal) => {
      exits.push(code ?? signal);
      child = launch();
    });
  let child = launch();
  t.after(() => child.removeAllListeners('exit').kill('SIGKILL'));
  return { queue, exits };
}

export async function kill(child: ChildProcess): Promise<void> {
  const ended = once(child, 'exit');
  child.kill('SIGKILL');
  await ended;
}

/** The outcome of each task of a batch that must be refused in part. */
export function refusedBatch(batch: Promise<unknown>): Promise<(Submitted | DTaskError)[]> {
  return batch.then(
    () => Promise.reject(new Error('the whole batch was accepted')),
    (error: unknown) => (error instanceof BatchRefused ? error.outcomes : Promise.reject(error)),
  );
}

/** Waits for a condition, which it checks every `pause` milliseconds. Fails after a minute. */
export async function until(isMet: () => unknown, pause = 20): Promise<void> {
  for (const end = Date.now() + 60_000; !(await isMet()); await sleep(pause)) {
    if (Date.now() > end) throw new Error(`timed out waiting for ${isMet}`);
  }
}
