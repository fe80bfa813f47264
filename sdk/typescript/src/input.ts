// Validates a task's input with a Standard Schema, such as one of Zod, Valibot or ArkType.
import type { StandardSchemaV1 as Schema } from '@standard-schema/spec';
import { DTaskError } from './errors.js';
import { fromBytes } from './json.js';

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
export async function parseInput(type: string, schema: Schema, json: unknown): Promise<unknown> {
  const result = await validateJson(schema, json);
  if (result.issues) throw mismatch(type, result.issues, '');
  return result.value;
}

/** Returns the error with which a worker would refuse `payload`, the JSON form of `input`, if there is one. */
export async function inputError(
  type: string,
  schema: Schema,
  input: unknown,
  payload: Uint8Array,
): Promise<DTaskError | undefined> {
  const { issues } = await validateJson(schema, fromBytes(payload));
  if (!issues) return undefined;
  const original = await schema['~standard'].validate(input);
  return original.issues ? mismatch(type, original.issues, '') : mismatch(type, issues, NOT_JSON);
}

/** JSON has no dates, so a serialized Date that the schema refuses as a string is offered again as a Date. */
async function validateJson(schema: Schema, json: unknown): Promise<Schema.Result<unknown>> {
  const root = { json };
  for (;;) {
    const result = await schema['~standard'].validate(root.json);
    const revived = result.issues?.filter((issue) => reviveDate(root, ['json', ...keysOf(issue)]));
    if (!revived?.length) return result;
  }
}

/** Returns true if the value at `path` was a serialized Date and has been replaced. */
function reviveDate(parent: unknown, [key, ...rest]: PropertyKey[]): boolean {
  if (typeof parent !== 'object' || parent === null || !Object.hasOwn(parent, key!)) return false;
  const value: unknown = Reflect.get(parent, key!);
  if (rest.length > 0) return reviveDate(value, rest);
  if (typeof value !== 'string' || !DATE.test(value)) return false;
  const date = new Date(value);
  return date.toJSON() === value && Reflect.set(parent, key!, date);
}

function keysOf({ path = [] }: Schema.Issue): PropertyKey[] {
  return Array.from(path, (segment) => (typeof segment === 'object' ? segment.key : segment));
}

function mismatch(type: string, issues: readonly Schema.Issue[], hint: string): DTaskError {
  const fields = issues.map((issue) => {
    const path = keysOf(issue).map((key) => (typeof key === 'number' ? `[${key}]` : `.${String(key)}`));
    return { field: `input${path.join('')}`, detail: issue.message, hint };
  });
  const named = fields.slice(0, NAMED_MAX).map(({ field, detail }) => `${field}: ${detail}`);
  if (fields.length > NAMED_MAX) named.push(`and ${fields.length - NAMED_MAX} more`);
  return new DTaskError('FIELD_INVALID', `invalid input for task ${type}: ${named.join('; ')}`, fields);
}
