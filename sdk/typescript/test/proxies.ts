// Starts a real nginx or HAProxy on loopback, in front of one node.
import { spawn } from 'node:child_process';
import { once } from 'node:events';
import { writeFileSync } from 'node:fs';
import { connect } from 'node:net';
import { join } from 'node:path';
import { setTimeout as sleep } from 'node:timers/promises';
import { freeAddress, temporary } from './kit.js';

export interface Proxy {
  address: string;
  reload(): void;
  stop(): void;
}

/** Without `seconds`, the timeouts are those of Debian's packages, and a reload lets old connections live. */
export async function startProxy(name: 'nginx' | 'haproxy', node: string, seconds?: number): Promise<Proxy> {
  const [folder, address] = [temporary(), await freeAddress()];
  const file = join(folder, 'proxy.conf');
  const paths = ['client_body', 'proxy', 'fastcgi', 'uwsgi', 'scgi'].map((it) => `${it}_temp_path ${it};`);
  // Under root, nginx would run its workers as `nobody`, whom the node does not serve. Otherwise it ignores `user`.
  const nginx = `user root; daemon off; pid nginx.pid; error_log stderr crit; events { worker_connections 2048; }
    ${seconds ? `worker_shutdown_timeout 1s;` : ''}
    http {
      access_log off; ${paths.join(' ')} ${seconds ? `grpc_read_timeout ${seconds}s;` : ''}
      server { listen ${address} http2; client_max_body_size 0; location / { grpc_pass grpc://${node}; } }
    }`;
  const haproxy = `global
      maxconn 400
      ${seconds ? 'hard-stop-after 1s' : ''}
    listen dtask
      mode http
      timeout connect 5s
      timeout client ${seconds ?? 50}s
      timeout server ${seconds ?? 50}s
      bind ${address} proto h2
      server node ${node} proto h2\n`;
  writeFileSync(file, { nginx, haproxy }[name]);
  const options = name === 'nginx' ? ['-e', 'stderr', '-p', folder, '-c', file] : ['-W', '-db', '-f', file];
  const env = { ...process.env, PATH: `${process.env['PATH']}:/usr/sbin` };
  const child = spawn(name, options, { env, stdio: ['ignore', 'ignore', 'pipe'] });
  let log = '';
  child.stderr.on('data', (text) => (log += text));
  await once(child, 'spawn');
  const stop = () => void child.kill();
  process.once('exit', stop);
  while (!(await accepts(address))) {
    if (child.exitCode !== null) throw new Error(`${name} did not start: ${log}`);
    await sleep(50);
  }
  return { address, stop, reload: () => void child.kill(name === 'nginx' ? 'SIGHUP' : 'SIGUSR2') };
}

async function accepts(address: string): Promise<boolean> {
  const socket = connect(Number(address.split(':')[1]), '127.0.0.1');
  return once(socket, 'connect')
    .then(
      () => true,
      () => false,
    )
    .finally(() => socket.destroy());
}
