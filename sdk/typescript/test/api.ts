// Compares the public types of two builds of the package, and lists the changes that can break a program.
//
// Assignability alone is not enough: it accepts a removed option, and rejects every class with a private field.
import ts from 'typescript';

/** Whether a program passes a value of the type in, gets one out, or only names the type. */
type Use = 'in' | 'out' | 'named';
const OPPOSITE = { in: 'out', out: 'in', named: 'named' } as const;
const { TypeFlags, SymbolFlags, SignatureKind } = ts;

/**
 * Each pair holds the declaration files of one entry point. Returns one line for each breaking change. A change of
 * a member in `central`, such as `Flow.step`, is listed only under that name, because countless paths lead to it.
 */
export function breakingChanges(
  pairs: { name: string; before: string; after: string }[],
  central: string[] = [],
): string[] {
  const program = ts.createProgram(
    pairs.flatMap(({ before, after }) => [before, after]),
    { strict: true, module: ts.ModuleKind.NodeNext, target: ts.ScriptTarget.ES2022, types: ['node'] },
  );
  const comparison = new Comparison(program, central);
  const changes = pairs.flatMap(({ name, before, after }) => comparison.modules(before, after, name));
  return [...changes, ...comparison.centralChanges];
}

class Comparison {
  readonly centralChanges = new Set<string>();
  readonly #program: ts.Program;
  readonly #checker: ts.TypeChecker;
  /** The results so far. A comparison that is in progress counts as compatible, which ends recursion. */
  readonly #known = new Map<ts.Type, Map<ts.Type, Partial<Record<Use, string[]>>>>();

  constructor(
    program: ts.Program,
    readonly central: string[],
  ) {
    this.#program = program;
    this.#checker = program.getTypeChecker();
  }

  modules(before: string, after: string, path: string): string[] {
    const checker = this.#checker;
    const current = this.#exports(after);
    return [...this.#exports(before)].flatMap(([name, old]) => {
      const now = current.get(name);
      const views = [
        [SymbolFlags.Value, 'out', checker.getTypeOfSymbol],
        [SymbolFlags.Type, 'named', checker.getDeclaredTypeOfSymbol],
      ] as const;
      return views.flatMap(([flag, use, typeOf]) => {
        if (!(old.flags & flag)) return [];
        if (!now || !(now.flags & flag)) return [`${path}: ${name} was removed`];
        return this.#types(typeOf(old), typeOf(now), use, `${path}: ${name}`);
      });
    });
  }

  #exports(file: string): Map<string, ts.Symbol> {
    const module = this.#checker.getSymbolAtLocation(this.#program.getSourceFile(file)!)!;
    const resolve = (it: ts.Symbol) =>
      it.flags & SymbolFlags.Alias ? this.#checker.getAliasedSymbol(it) : it;
    return new Map(this.#checker.getExportsOfModule(module).map((it) => [it.name, resolve(it)]));
  }

  /** Returns the breaking changes, each prefixed with `path`. */
  #types(old: ts.Type, now: ts.Type, use: Use, path: string): string[] {
    if (old === now) return [];
    const row = this.#known.get(old) ?? new Map<ts.Type, Partial<Record<Use, string[]>>>();
    const results = row.get(now) ?? {};
    this.#known.set(old, row.set(now, results));
    if (!results[use]) {
      results[use] = [];
      results[use] = this.#compare(old, now, use);
    }
    return results[use].map((change) => path + change);
  }

  #compare(old: ts.Type, now: ts.Type, use: Use): string[] {
    const checker = this.#checker;
    const changed = () => [` changed from ${checker.typeToString(old)} to ${checker.typeToString(now)}`];
    if (use === 'in' && now.flags & (TypeFlags.Any | TypeFlags.Unknown)) return [];
    if (use === 'out' && old.flags & TypeFlags.Unknown) return [];
    if (old.isUnion() || now.isUnion()) return this.#unions(old, now, use);
    if (old.isTypeParameter() && now.isTypeParameter()) {
      const bound = (it: ts.Type) => checker.getBaseConstraintOfType(it) ?? checker.getUnknownType();
      return this.#types(bound(old), bound(now), 'in', "'s constraint");
    }
    // A conditional type has no members until a program instantiates it.
    if (old.flags & TypeFlags.Instantiable) return old.flags === now.flags ? [] : changed();
    if (isReference(old) && isReference(now)) {
      const [olds, nows] = [checker.getTypeArguments(old), checker.getTypeArguments(now)];
      if (old !== old.target && (old.target === now.target || this.#isOwn(old))) {
        const changes = olds.flatMap((it, at) =>
          nows[at] ? this.#types(it, nows[at], use, `<${at}>`) : changed(),
        );
        return [...this.#types(old.target, now.target, use, ''), ...changes];
      }
    }
    const isObject = (it: ts.Type) => it.flags & (TypeFlags.Object | TypeFlags.Intersection);
    if (isObject(old) && isObject(now)) return this.#objects(old, now, use);
    const [source, target] = use === 'out' ? [now, old] : [old, now];
    return checker.isTypeAssignableTo(source, target) ? [] : changed();
  }

  #isOwn(type: ts.Type): boolean {
    const file = type.symbol?.declarations?.[0]?.getSourceFile();
    return file !== undefined && !file.fileName.includes('/node_modules/');
  }

  /** Every member must stay. A result may gain a string literal, such as an error reason, but nothing else. */
  #unions(old: ts.Type, now: ts.Type, use: Use): string[] {
    const [olds, nows] = [old.isUnion() ? old.types : [old], now.isUnion() ? now.types : [now]];
    const changes = (from: ts.Type, to: ts.Type) => this.#types(from, to, use, '');
    const name = (it: ts.Type) => this.#checker.typeToString(it);
    const lost = olds.filter((it) => use !== 'out' || !(it.flags & (TypeFlags.Undefined | TypeFlags.Null)));
    const gained =
      use === 'out'
        ? nows.filter((it) => !(it.isStringLiteral() && olds.some((it) => it.isStringLiteral())))
        : [];
    return [
      ...lost.flatMap((from) => {
        if (nows.some((to) => changes(from, to).length === 0)) return [];
        const namesake = nows.find((to) => name(to) === name(from));
        return namesake ? changes(from, namesake) : [` no longer includes ${name(from)}`];
      }),
      ...gained
        .filter((to) => olds.every((from) => name(from) !== name(to) && changes(from, to).length > 0))
        .map((to) => ` can now be ${name(to)}`),
    ];
  }

  #objects(old: ts.Type, now: ts.Type, use: Use): string[] {
    const checker = this.#checker;
    const isOptional = (it: ts.Symbol) => Boolean(it.flags & SymbolFlags.Optional);
    // The compiler's names for private fields and symbol keys contain an id that differs between files.
    const members = (type: ts.Type) =>
      new Map(
        type
          .getProperties()
          .filter(({ name }) => !/^(#|__#|__@)/.test(name))
          .map((it) => [it.name, it]),
      );
    const [olds, nows] = [members(old), members(now)];
    const changes = [...olds].flatMap(([name, from]) => {
      const to = nows.get(name);
      if (!to) return [`.${name} was removed`];
      const found = this.#types(checker.getTypeOfSymbol(from), checker.getTypeOfSymbol(to), use, `.${name}`);
      const owner = (from.declarations?.[0]?.parent as ts.NamedDeclaration | undefined)?.name?.getText();
      if (!this.central.includes(`${owner}.${name}`)) return found;
      for (const change of found) this.centralChanges.add(owner + change);
      return [];
    });
    // A program gets class instances and contexts from the package, so those may gain members.
    if (use === 'in' && !(old.symbol?.flags & SymbolFlags.Class) && old.symbol?.name !== 'Context') {
      for (const [name, to] of nows) {
        if (!isOptional(to) && (!olds.has(name) || isOptional(olds.get(name)!)))
          changes.push(`.${name} is now required`);
      }
    }
    const [oldValues, values] = [old.getStringIndexType(), now.getStringIndexType()];
    if (oldValues)
      changes.push(...(values ? this.#types(oldValues, values, use, '[key]') : ['[key] was removed']));
    for (const kind of [SignatureKind.Call, SignatureKind.Construct]) {
      for (const from of checker.getSignaturesOfType(old, kind)) {
        const results = checker.getSignaturesOfType(now, kind).map((to) => this.#signatures(from, to, use));
        changes.push(...(results.sort((a, b) => a.length - b.length)[0] ?? [' is no longer callable']));
      }
    }
    return changes;
  }

  #signatures(old: ts.Signature, now: ts.Signature, use: Use): string[] {
    const checker = this.#checker;
    const required = ({ parameters }: ts.Signature) =>
      parameters.filter((it) => !checker.isOptionalParameter(it.valueDeclaration as ts.ParameterDeclaration))
        .length;
    const changes = old.parameters.flatMap((from, at) => {
      const to = now.parameters[at];
      if (!to) return [`(${from.name}) was removed`];
      return this.#types(
        checker.getTypeOfSymbol(from),
        checker.getTypeOfSymbol(to),
        OPPOSITE[use],
        `(${from.name})`,
      );
    });
    if (use === 'out' && required(now) > required(old)) changes.push('() has a new required parameter');
    return [...changes, ...this.#types(old.getReturnType(), now.getReturnType(), use, '()')];
  }
}

function isReference(type: ts.Type): type is ts.TypeReference {
  return Boolean(
    type.flags & TypeFlags.Object && (type as ts.ObjectType).objectFlags & ts.ObjectFlags.Reference,
  );
}
