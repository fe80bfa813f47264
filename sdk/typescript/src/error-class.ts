// The class of a handler's error travels at the end of the error's text, which is all that the cluster stores.
// The client removes it again, so a program gets the message as it was thrown.

const NAME = /^[\w$.]{1,64}$/;
const SUFFIX = / \(error class: ([\w$.]{1,64})\)$/;
/** The cluster keeps 4 KiB of an error, and the suffix must be within them. */
const MESSAGE_BYTES_MAX = 4_000;

export function joinError(message: string, errorClass: string | undefined): string {
  if (!errorClass || !NAME.test(errorClass)) return message;
  return `${Buffer.from(message).subarray(0, MESSAGE_BYTES_MAX).toString()} (error class: ${errorClass})`;
}

export function splitError(text: string): { error: string; errorClass?: string } {
  const found = SUFFIX.exec(text);
  return found ? { error: text.slice(0, found.index), errorClass: found[1]! } : { error: text };
}
