// Where a cluster is, whom to believe there, and the token that opens it.
import { closeSync, openSync, readSync } from 'node:fs';
import { isIPv6 } from 'node:net';
import { TomlError, parse } from 'smol-toml';
import { testing } from './diversion.js';
import { checkOptions, type Known } from './options.js';

/** Whoever connects says this. What is left out comes from `DTASK_SERVER` and `DTASK_ACCESS`. */
export interface Connect {
  /** gRPC addresses `host:port` of nodes to ask; else those of the access file, else 127.0.0.1:7100. */
  servers?: string | string[] | undefined;
  /** An access file, as `dtask token create` makes them; or what stands in one. */
  access?: string | Access | undefined;
}

/** What an access file holds. */
export interface Access {
  servers?: string[];
  token: string;
  /** Certificates as PEM: a node is one if one of these says so. Without, the system's authorities. */
  authority?: string;
}

/** A cluster's nodes and the way in. */
export interface Cluster {
  servers: string[];
  access: Access | undefined;
}

export const CONNECT: Known<Connect> = { servers: true, access: true };
/** The other properties of a test's `Scheduler`, which is passed as options, as in `new Client(scheduler)`. */
export const OF_SCHEDULER = ['page', 'setCalendar', 'skip', 'stop'];
const ACCESS: Known<Access> = { servers: '["10.0.0.1:7100"]', token: true, authority: true };

const fromEnvironment = new WeakSet<Cluster>();

/** Whether the options that described this cluster added nothing to the environment. */
export function isFromEnvironment(cluster: Cluster): boolean {
  return fromEnvironment.has(cluster);
}

/** The cluster that a new worker joins. A test's scheduler replaces that of the environment. */
export function clusterOf(options: Connect): Cluster {
  const described = describedCluster(options);
  const diverted = testing.divert?.(described);
  return typeof diverted === 'object' ? diverted.cluster : described;
}

/** What the options say, or else the environment. */
export function describedCluster({ servers, access }: Connect): Cluster {
  const named = access ?? (process.env['DTASK_ACCESS'] || undefined);
  const opened = typeof named === 'string' ? readAccess(named) : named;
  checkOptions('access', opened, ACCESS);
  const asked = servers ?? (process.env['DTASK_SERVER'] || undefined);
  const list = typeof asked === 'string' ? [asked] : (asked ?? opened?.servers ?? ['127.0.0.1:7100']);
  const trimmed = list
    .flatMap((it) => it.split(','))
    .map((it) => it.trim())
    .filter(Boolean);
  for (const server of trimmed) {
    const [, ipv6, port] = /^(?:\[(.+)]|[^:/[\]\s]+):(\d+)$/.exec(server) ?? [];
    if (!port || Number(port) > 65_535 || (ipv6 && !isIPv6(ipv6)))
      throw new TypeError(`invalid server address ${server}; expected HOST:PORT, or [ADDRESS]:PORT for IPv6`);
  }
  if (trimmed.length === 0)
    throw new TypeError('no server address given; set DTASK_SERVER or the `servers` option');
  const cluster = { servers: trimmed, access: opened };
  const addsNothing = (option: unknown, variable: string) =>
    !option || String(option) === process.env[variable];
  if (addsNothing(servers, 'DTASK_SERVER') && addsNothing(access, 'DTASK_ACCESS'))
    fromEnvironment.add(cluster);
  return cluster;
}

const FILE_BYTES_MAX = 16 << 20;

/** Reads up to `limit` bytes. The size of a pipe or a device is not known in advance. */
function readStart(path: string, limit: number): Buffer {
  const [file, bytes] = [openSync(path, 'r'), Buffer.allocUnsafe(limit)];
  try {
    let length = 0;
    for (let more = 1; more > 0; length += more) more = readSync(file, bytes, length, limit - length, null);
    return bytes.subarray(0, length);
  } finally {
    closeSync(file);
  }
}

function readAccess(path: string): Access {
  const invalid = (why: string) =>
    new TypeError(
      `${path} is not a valid access file: ${why}; to create a new one, run \`dtask token create\``,
    );
  const bytes = readStart(path, FILE_BYTES_MAX + 1);
  if (bytes.length > FILE_BYTES_MAX) throw invalid('it is larger than the limit of 16 MiB');
  // Windows PowerShell 5 redirects output as UTF-16. The decoder removes a byte order mark.
  const encoding = { fffe: 'utf-16le', feff: 'utf-16be' }[bytes.toString('hex', 0, 2)] ?? 'utf-8';
  let fields: Record<string, unknown>;
  try {
    fields = parse(new TextDecoder(encoding, { fatal: true }).decode(bytes).replaceAll('\r\n', '\n'));
  } catch (error) {
    // The parser's message quotes the lines around the error, which may hold the access token. UTF-16 without a
    // byte order mark passes the decoder, and fails in the parser.
    const why =
      error instanceof TomlError
        ? `invalid TOML at line ${error.line}, column ${error.column}`
        : `the text is not valid ${encoding.toUpperCase()}`;
    throw invalid(`${why}; correct it and save the file as UTF-8`);
  }
  const { servers, token, authority } = fields;
  if (!Array.isArray(servers) || servers.some((it) => typeof it !== 'string'))
    throw invalid('`servers` must be an array of strings');
  if (typeof token !== 'string' || !token) throw invalid('`token` must be a string that is not empty');
  if (typeof authority !== 'string') throw invalid('`authority` must be a string');
  // TLS libraries refuse a certificate whose lines are indented.
  return { servers, token, authority: authority.replace(/^[ \t]+/gm, '') };
}
