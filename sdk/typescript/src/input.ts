// Validates a task's input with a Standard Schema, such as one of Zod, Valibot or ArkType.
import type { StandardSchemaV1 as Schema } from '@standard-schema/spec';
import { changesOf, differencesOf } from './changes.js';
import { DTaskError } from './errors.js';
import { partAt, pathText, withPart, type Path } from './paths.js';
import { mayChange, parse, refuseChanges, type Parsed, type Place } from './values.js';
import { drive, settled, type Steps } from './waiting.js';

/** The form in which JSON.stringify writes a Date. */
const DATE = /^(\d{4}|[+-]\d{6})-\d\d-\d\dT\d\d:\d\d:\d\d\.\d{3}Z$/;
/** An error's message names this many issues. Its `fields` has all of them. */
const NAMED_MAX = 10;
const NOT_JSON =
  'the input fits until it is converted to JSON; use JSON types and Date, or convert in the schema';

export function checkSchema(type: string, schema: Schema | undefined): void {
  if (schema !== undefined && typeof schema?.['~standard']?.validate !== 'function') {
    throw new TypeError(`task ${type}: \`schema\` must implement Standard Schema, as Zod 3.24 and later do`);
  }
}

/** Returns the handler's argument for an input that was read from JSON, or throws `FIELD_INVALID`. */
export async function parseInput(place: Place, schema: Schema, json: Parsed): Promise<unknown> {
  const result = await drive(validateJson(schema, json));
  if (result.issues) throw mismatch(place, result.issues, '');
  return result.value;
}

/**
 * Returns the error with which a worker would refuse `payload`, the JSON form of `input`, if there is one.
 * Otherwise it throws `ValueRefused` if JSON changes a part of the input that the schema does not restore.
 */
export async function checkInput(...given: Parameters<typeof inputCheck>): Promise<DTaskError | undefined> {
  return drive(inputCheck(...given));
}

/** `checkInput` for a caller that cannot wait unless the schema is async. */
export function* inputCheck(
  place: Place,
  schema: Schema | undefined,
  input: unknown,
  payload: Uint8Array,
): Steps<DTaskError | undefined> {
  const mayDiffer = mayChange(input);
  if (!schema) return void (mayDiffer && refuseChanges(changesOf(input), input, place));
  const arrived = yield* validateJson(schema, parse(payload));
  if (arrived.issues) {
    const original = yield* settled(schema['~standard'].validate(input));
    return original.issues ? mismatch(place, original.issues, '') : mismatch(place, arrived.issues, NOT_JSON);
  }
  if (!mayDiffer) return undefined;
  let original: Schema.Result<unknown> | undefined;
  try {
    original = yield* settled(schema['~standard'].validate(input));
  } catch {
    // The schema can convert only the JSON form, so the handler does not get the input as it was sent.
  }
  const changes =
    original && !original.issues ? differencesOf(input, original.value, arrived.value) : changesOf(input);
  return void refuseChanges(changes, input, place);
}

/** JSON has no Date and no bigint, so they are restored in `json` wherever the schema asks for them. */
function* validateJson(schema: Schema, json: Parsed): Steps<Schema.Result<unknown>> {
  const digits = new Map(json.integers.map((it) => [pathText('', it.path), it.digits]));
  for (;;) {
    const result = yield* settled(schema['~standard'].validate(json.value));
    if (!result.issues) return yield* withExactIntegers(schema, json, result);
    let isRestored = false;
    for (const issue of result.issues) {
      const path = keysOf(issue);
      const part = partAt(json.value, path);
      const restored = expectsBigint(issue) ? bigintOf(part, digits.get(pathText('', path))) : dateOf(part);
      if (restored === undefined) continue;
      json.value = withPart(json.value, path, restored);
      isRestored = true;
    }
    if (!isRestored) return result;
  }
}

/** A schema that makes a bigint of a large number has converted the rounded value, so it is offered the digits. */
function* withExactIntegers(
  schema: Schema,
  json: Parsed,
  rounded: Schema.SuccessResult<unknown>,
): Steps<Schema.Result<unknown>> {
  const typeAt = (value: unknown, path: Path) => typeof partAt(value, path);
  let offered = json.integers.filter(
    ({ path }) => typeAt(json.value, path) === 'number' && typeAt(rounded.value, path) === 'bigint',
  );
  while (offered.length > 0) {
    for (const { path, digits } of offered) json.value = withPart(json.value, path, BigInt(digits));
    const result = yield* settled(schema['~standard'].validate(json.value));
    if (!result.issues) return result;
    for (const { path, digits } of offered) json.value = withPart(json.value, path, Number(digits));
    // A field such as `z.number().transform(BigInt)` takes only the number.
    const refused = new Set(result.issues.map((issue) => pathText('', keysOf(issue))));
    const others = offered.filter(({ path }) => !refused.has(pathText('', path)));
    offered = others.length < offered.length ? others : [];
  }
  return rounded;
}

/** Standard Schema does not define `expected`, but Zod, Valibot and ArkType all set it. */
function expectsBigint(issue: Schema.Issue): boolean {
  return 'expected' in issue && /^(a )?bigint$/.test(String(issue.expected));
}

function bigintOf(part: unknown, digits: string | undefined): bigint | undefined {
  if (typeof part !== 'number') return undefined;
  return digits !== undefined || Number.isSafeInteger(part) ? BigInt(digits ?? part) : undefined;
}

function dateOf(part: unknown): Date | undefined {
  if (typeof part !== 'string' || !DATE.test(part)) return undefined;
  const date = new Date(part);
  return date.toJSON() === part ? date : undefined;
}

function keysOf({ path = [] }: Schema.Issue): PropertyKey[] {
  return Array.from(path, (segment) => (typeof segment === 'object' ? segment.key : segment));
}

function mismatch({ type, step }: Place, issues: readonly Schema.Issue[], hint: string): DTaskError {
  const fields = issues.map((issue) => {
    const path = keysOf(issue).map((key) => (typeof key === 'number' ? `[${key}]` : `.${String(key)}`));
    return { field: `input${path.join('')}`, detail: issue.message, hint };
  });
  const named = fields.slice(0, NAMED_MAX).map(({ field, detail }) => `${field}: ${detail}`);
  if (fields.length > NAMED_MAX) named.push(`and ${fields.length - NAMED_MAX} more`);
  const task = step === undefined ? type : `${type} in step ${step}`;
  return new DTaskError('FIELD_INVALID', `invalid input for task ${task}: ${named.join('; ')}`, fields);
}
