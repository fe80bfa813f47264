// The class of a handler's error. A cluster stores it in a field of its own from feature level 4. Below that
// level, it travels at the end of the error's text, and the client removes it again.

const NAME = /^[\w$.]{1,64}$/;
const SUFFIX = / \(error class: ([\w$.]{1,64})\)$/;
/** The cluster keeps 4 KiB of an error, and the suffix must be within them. */
const MESSAGE_BYTES_MAX = 4_000;
/** The classes that workers report for an error without a class of its own. */
const PLAIN = new Set(['Error', 'Fail', 'dtask.Fail', 'dtask::Failure', 'panic']);

export function isPlainClass(errorClass: string): boolean {
  return PLAIN.has(errorClass);
}

/** The text to store for an error. A long message is cut at the same place with and without the suffix. */
export function joinError(message: string, errorClass: string | undefined, needsSuffix = true): string {
  if (!errorClass || isPlainClass(errorClass) || !NAME.test(errorClass)) return message;
  const cut = Buffer.from(message).subarray(0, MESSAGE_BYTES_MAX).toString();
  return needsSuffix ? `${cut} (error class: ${errorClass})` : cut;
}

/** Reads a stored error. The text names the class only if the field `stored` is empty. */
export function splitError(text: string, stored?: string): { error: string; errorClass?: string } {
  if (stored) return isPlainClass(stored) ? { error: text } : { error: text, errorClass: stored };
  const found = SUFFIX.exec(text);
  return found ? { error: text.slice(0, found.index), errorClass: found[1]! } : { error: text };
}

/** Reads the error of a durable step, which is recorded with the suffix at every level. */
export function splitStepError(text: string, stored?: string): { error: string; errorClass?: string } {
  const named = splitError(text);
  return stored && (named.errorClass !== stored || isPlainClass(stored)) ? splitError(text, stored) : named;
}
