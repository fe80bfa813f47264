// What a payload and a result are on the wire: JSON, or nothing for `undefined`.

/** What is left of a value that went through JSON: a Date is a string, a method is gone. */
export type Json<T> = unknown extends T
  ? T
  : T extends string | number | boolean | null | undefined
    ? T
    : T extends { toJSON(): infer Written }
      ? Json<Written>
      : T extends readonly unknown[]
        ? { [Place in keyof T]: Json<T[Place]> }
        : T extends void
          ? undefined
          : { [Key in keyof T as T[Key] extends (...args: never[]) => unknown ? never : Key]: Json<T[Key]> };
