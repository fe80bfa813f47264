// Reads the class of a stored error. An attempt from before 0.4.0 has no field for it, and names it in a suffix of
// its text. A failed step that 0.4.0 has recorded has both.

const SUFFIX = / \(error class: ([\w$.]{1,64})\)$/;
/** The classes that workers report for an error without a class of its own. */
const PLAIN = new Set(['Error', 'Fail', 'dtask.Fail', 'dtask::Failure', 'panic']);

export function isPlainClass(errorClass: string): boolean {
  return PLAIN.has(errorClass);
}

/** Reads a stored error. The text names the class only if the field `stored` is empty. */
export function splitError(text: string, stored?: string): { error: string; errorClass?: string } {
  if (stored) return isPlainClass(stored) ? { error: text } : { error: text, errorClass: stored };
  const found = SUFFIX.exec(text);
  return found ? { error: text.slice(0, found.index), errorClass: found[1]! } : { error: text };
}

/** Reads the error of a durable step, without a suffix that repeats its class. */
export function splitStepError(text: string, stored?: string): { error: string; errorClass?: string } {
  const named = splitError(text);
  return stored && (named.errorClass !== stored || isPlainClass(stored)) ? splitError(text, stored) : named;
}

/** The text from which `splitStepError` reads this message. Only one that ends like its own suffix needs another. */
export function stepErrorText(message: string, errorClass: string): string {
  const isWhole = splitStepError(message, errorClass).error === message;
  return isWhole ? message : `${message} (error class: ${errorClass})`;
}
