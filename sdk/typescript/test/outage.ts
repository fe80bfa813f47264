// Causes outages, and prints the milliseconds that a client and a worker need to recover from each.
// Usage: unshare --net node outage.js drop|unreachable|freeze SECONDS...
//
// The scheduler runs in a second network namespace, at the other end of a virtual cable.
import { execSync, spawn } from 'node:child_process';
import { once } from 'node:events';
import { writeFileSync } from 'node:fs';
import { networkInterfaces } from 'node:os';
import { setTimeout as sleep } from 'node:timers/promises';
import { Client, Worker, task } from 'dtask';
import { temporary } from './kit.js';

if (Object.keys(networkInterfaces()).length > 0) throw new Error('run this program with `unshare --net`');
const [kind, ...lengths] = process.argv.slice(2);
const server = '10.9.0.2:21000';
const options = `--insecure --dir ${temporary()} --workers 0 --grpc 0.0.0.0:21000 --http 127.0.0.1:21001`;
const script = `ip link set lo up; echo; exec "\${DTASK_BIN:-dtask}" dev ${options} > /dev/null 2>&1`;
const scheduler = spawn('unshare', ['--net', 'sh', '-c', script]);
process.once('exit', () => scheduler.kill('SIGKILL'));
await once(scheduler.stdout, 'data');

const far = `nsenter --target ${scheduler.pid} --net`;
const sendTo = (last: number) => `ip neigh replace 10.9.0.2 lladdr 02:00:00:00:00:0${last} dev near`;
execSync(`set -e
  ip link set lo up
  ip link add name near type veth peer name far address 02:00:00:00:00:02 netns ${scheduler.pid}
  ip addr add 10.9.0.1/24 dev near; ip link set near up; ${sendTo(2)}
  ${far} ip addr add 10.9.0.2/24 dev far; ${far} ip link set far up`);
try {
  // Before Linux 6.5, the pause between connection attempts doubles from the start.
  writeFileSync('/proc/sys/net/ipv4/tcp_syn_linear_timeouts', '0');
} catch {
  // This kernel is older.
}

function setOutage(isOn: boolean): void {
  if (kind === 'drop') execSync(sendTo(isOn ? 3 : 2));
  else if (kind === 'freeze') scheduler.kill(isOn ? 'SIGSTOP' : 'SIGCONT');
  else execSync(`ip route ${isOn ? 'add' : 'del'} unreachable 10.9.0.2/32`);
}

// Two more nodes stay down, as they may in a cluster of five.
const servers = kind === 'unreachable' ? [server, '10.9.0.2:21010', '10.9.0.2:21011'] : [server];
const ping = task('ping', () => {});
const client = new Client({ servers });
void new Worker({ servers, tasks: [ping], notify: () => {} }).run();
while (!(await client.submit(ping, undefined, { id: 'first' }).catch(() => false))) await sleep(100);
await client.result('first');
void (async () => {
  for (; ; await sleep(200)) await client.get('first').catch(() => {});
})();

const recoveries: number[][] = [];
for (const seconds of lengths) {
  setOutage(true);
  await sleep(1_000 * Number(seconds));
  setOutage(false);
  const start = performance.now();
  const elapsed = () => Math.round(performance.now() - start);
  const fresh = new Client({ servers: server });
  const worked = fresh.submit(ping, undefined).then((it) => it.result());
  recoveries.push(await Promise.all([client.submit('other', undefined).then(elapsed), worked.then(elapsed)]));
  fresh.close();
}
console.log(JSON.stringify(recoveries));
process.exit();
