// Makes src/wire/schema.ts from the .proto files: an interface, and a table for wire/message.ts, for
// each message; a path for each call. Usage: generate.js PROTO_FOLDER OUT
import { writeFileSync } from 'node:fs';
import { join } from 'node:path';
import protobuf from 'protobufjs';

const FILES = ['dtask/v1/types.proto', 'dtask/v1/task.proto', 'dtask/v1/worker.proto'];
const NUMBERS = new Set(['int32', 'int64', 'uint32', 'uint64', 'sint32', 'fixed64']);
const SCALARS = { bool: 'boolean', string: 'string', bytes: 'Uint8Array' };

const [folder, out] = process.argv.slice(2);
const root = new protobuf.Root();
root.resolvePath = (_, target) => join(folder, target.slice(target.indexOf('dtask/v1/')));
root.loadSync(FILES).resolveAll();
const nouns = root.lookup('dtask.v1').nestedArray;
const lines = [
  '// Made by scripts/generate.js from the .proto files.',
  'import { Message, type Method } from "./message.js";',
  '',
  'const NOTHING = new Uint8Array(0);',
];
const only = (kind) => nouns.filter((noun) => noun instanceof kind);
// Each stands behind what it is made of.
lines.push(...only(protobuf.Enum).flatMap(enumeration));
lines.push(...only(protobuf.Type).flatMap(message));
lines.push(...only(protobuf.Service).flatMap(service));
writeFileSync(out, `${lines.join('\n')}\n`);

/** The words that JSON has: lower snake case, without the prefix. */
function enumeration({ name, values }) {
  const prefix = name.replace(/(?<=[a-z])(?=[A-Z])/g, '_').toUpperCase();
  const words = [];
  for (const [word, number] of Object.entries(values)) {
    words[number] = word.replace(`${prefix}_`, '').toLowerCase();
  }
  const list = JSON.stringify(Array.from(words, (word) => word ?? 'unspecified'));
  return [``, `const ${name} = ${list} as const;`, `export type ${name} = (typeof ${name})[number];`];
}

function message({ name, fieldsArray }) {
  const members = fieldsArray.map((it) => `  ${it.name}${isAbsent(it) ? '?' : ''}: ${typed(it)};`);
  const blanks = fieldsArray.filter((it) => !isAbsent(it)).map((it) => `${it.name}: ${blank(it)}`);
  const rows = fieldsArray.map((it) => `  [${it.id}, "${it.name}", ${kind(it)}, "${shape(it)}"],`);
  return [
    ``,
    `export interface ${name} {`,
    ...members,
    `}`,
    `export const ${name}: Message<${name}> = new Message<${name}>(() => ({ ${blanks.join(', ')} }), [`,
    ...rows,
    `]);`,
  ];
}

function service({ name, methodsArray }) {
  const calls = methodsArray.map((it) => {
    const path = `/dtask.v1.${name}/${it.name}`;
    const [ask, answer] = [it.requestType, it.responseType];
    const key = it.name[0].toLowerCase() + it.name.slice(1);
    return `  ${key}: { path: "${path}", ask: ${ask}, answer: ${answer} } as Method<${ask}, ${answer}>,`;
  });
  return [``, `export const ${name} = {`, ...calls, `};`];
}

/** A field whose absence means something. */
function isAbsent(field) {
  if (field.repeated || field.map) return false;
  return Boolean(field.partOf) || field.resolvedType instanceof protobuf.Type;
}

function shape(field) {
  if (field.map) return 'map';
  if (field.repeated) return 'many';
  return isAbsent(field) ? 'optional' : 'one';
}

function typed(field) {
  const type = field.resolvedType?.name ?? SCALARS[field.type] ?? 'number';
  if (field.map) return `Record<string, ${type}>`;
  return field.repeated ? `${type}[]` : type;
}

function blank(field) {
  if (field.map) return '{}';
  if (field.repeated) return '[]';
  if (field.resolvedType) return `"unspecified"`;
  return { bool: 'false', string: `""`, bytes: 'NOTHING' }[field.type] ?? '0';
}

function kind({ type, resolvedType, name }) {
  if (resolvedType instanceof protobuf.Enum) return resolvedType.name;
  if (resolvedType) return `() => ${resolvedType.name}`;
  if (!NUMBERS.has(type) && !SCALARS[type]) throw new Error(`${name}: unsupported field type ${type}`);
  return `"${type}"`;
}
