// Generates `runtime/web/schema.d.ts`, the API's response types, from the schema in `proto/`. Code that
// annotates a response with one of them gets its field names checked; responses are otherwise `any`. The file
// is regenerated before each check and is not committed.
import { readdirSync, readFileSync, writeFileSync } from 'node:fs';

const FOLDER = new URL('../../proto/dtask/v1/', import.meta.url);
const FILE = new URL('../../runtime/web/schema.d.ts', import.meta.url);
/** What workers and nodes say to each other is not JSON. */
const OTHERS = ['peer.proto', 'worker.proto'];

/** Moments and durations are texts in JSON, whole numbers numbers, bytes whatever they hold. */
const KINDS = { int64: 'string', string: 'string', bool: 'boolean', bytes: 'any' };

/** @param {string} text */
function declarations(text) {
  const source = text.replace(/\/\/.*$/gm, '');
  const found = [];
  for (const [, kind, name, body] of source.matchAll(/^(message|enum) (\w+) \{([^}]*)\}/gm)) {
    if (name.endsWith('Request')) continue;
    found.push(kind === 'enum' ? choice(name, body) : message(name, body));
  }
  return found;
}

/** @param {string} name @param {string} body */
function choice(name, body) {
  const prefix = `${name.replace(/(?<!^)([A-Z])/g, '_$1').toUpperCase()}_`;
  const words = [...body.matchAll(/(\w+) = \d+;/g)].map(([, word]) => word.replace(prefix, '').toLowerCase());
  return `export type ${name} =${words
    .filter((word) => word !== 'unspecified')
    .map((word) => `\n  | '${word}'`)
    .join('')};\n`;
}

/** @param {string} name @param {string} body */
function message(name, body) {
  const fields = [...body.matchAll(/(optional |repeated )?(map<[^>]*>|[\w.]+) (\w+) = \d+;/g)];
  const rows = fields.map(([, rule = '', kind, field]) => {
    const map = kind.startsWith('map');
    const type = map
      ? `Record<string, ${kind.includes('Runs') ? 'Run[]' : kind.endsWith('uint64>') ? 'number' : 'string'}>`
      : (KINDS[kind] ?? (/^[us]?int|^double|^float/.test(kind) ? 'number' : kind));
    // A message that is absent is null, too.
    const absent = rule === 'optional ' || (/^[A-Z]/.test(type) && !rule && !map);
    return `  ${field}: ${type}${rule === 'repeated ' ? '[]' : ''}${absent ? ' | null' : ''};\n`;
  });
  return `export interface ${name} {\n${rows.join('')}}\n`;
}

function schema() {
  const files = readdirSync(FOLDER).filter((name) => name.endsWith('.proto') && !OTHERS.includes(name));
  const parts = files.sort().flatMap((name) => declarations(readFileSync(new URL(name, FOLDER), 'utf8')));
  return `// Written by tests/web/schema.js from proto/: the API's answers as the page reads them.\n\n${parts.join('\n')}`;
}

writeFileSync(FILE, schema());
