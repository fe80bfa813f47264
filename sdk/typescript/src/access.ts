// Where a cluster is, whom to believe there, and the token that opens it.
import { readFileSync } from 'node:fs';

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

/** What the options say, or else the environment. */
export function clusterOf({ servers, access }: Connect): Cluster {
  const named = access ?? (process.env['DTASK_ACCESS'] || undefined);
  const opened = typeof named === 'string' ? readAccess(named) : named;
  const asked = servers ?? (process.env['DTASK_SERVER'] || undefined);
  const list =
    typeof asked === 'string' ? asked.split(',') : (asked ?? opened?.servers ?? ['127.0.0.1:7100']);
  const trimmed = list.map((server) => server.trim()).filter(Boolean);
  for (const server of trimmed) {
    if (!/^[^/]+:\d+$/.test(server))
      throw new TypeError(`invalid server address ${server}; expected HOST:PORT`);
  }
  if (trimmed.length === 0)
    throw new TypeError('no server address given; set DTASK_SERVER or the `servers` option');
  return { servers: trimmed, access: opened };
}

function readAccess(path: string): Access {
  const text = readFileSync(path, 'utf8');
  const fields = readToml(text);
  const { servers, token, authority } = fields;
  if (!Array.isArray(servers) || typeof token !== 'string' || typeof authority !== 'string') {
    throw new TypeError(`${path} is not a valid access file; create one with \`dtask token create\``);
  }
  return { servers, token, authority };
}

/** The part of TOML that access files use: strings and lists of strings. */
function readToml(text: string): Record<string, string | string[]> {
  const fields: Record<string, string | string[]> = {};
  const entry = /^(\w+)\s*=\s*(?:"""\n?([^]*?)"""|'''\n?([^]*?)'''|(".*")|'(.*)'|(\[[^\]]*\]))\s*$/gm;
  for (const [, key, long, longLiteral, short, literal, list] of text.matchAll(entry)) {
    if (!key) continue;
    if (list) fields[key] = JSON.parse(list.replace(/,\s*\]$/, ']')) as string[];
    else if (short) fields[key] = JSON.parse(short) as string;
    else fields[key] = long ?? longLiteral ?? literal ?? '';
  }
  return fields;
}
