//! Bundles the web UI's JavaScript modules into one script. Every file costs a browser time even if
//! it is cached, and the first screen has about 30 modules.
//!
//! This works on lines and does not parse JavaScript, so `tests/web/files.test.js` restricts the
//! modules to the forms that it handles. `runtime/web/link.js` defines `define`, `need` and `load`.

/// Wraps a module in a function that takes its imports and returns its exports.
pub(super) fn module(name: &str, source: &str) -> String {
    let body = if name.starts_with("vendor/") {
        convert_vendored(source)
    } else {
        convert_own(&minify(source))
    };
    format!("define('{name}', (need, load) => {{\n{body}}});\n")
}

/// Strips comments and indentation from a script or style sheet.
pub(super) fn minify(source: &str) -> String {
    let mut code = String::new();
    let mut rest = source;
    while let Some((before, comment)) = rest.split_once("/**") {
        code.push_str(before);
        rest = comment.split_once("*/").map_or("", |(_, after)| after);
    }
    code.push_str(rest);
    let mut bare = String::new();
    for line in code.lines().map(str::trim) {
        if !line.is_empty() && !line.starts_with("//") {
            bare.extend([line, "\n"]);
        }
    }
    bare
}

fn convert_own(source: &str) -> String {
    let (mut body, mut exports) = (String::new(), String::new());
    let mut importing = false;
    for line in source.replace(" import(", " load(").lines() {
        if importing || line.starts_with("import {") {
            importing = !line.ends_with("';");
            let line = line.replace("import {", "const {").replace("} from ", "} = need(");
            body.push_str(&line.replace("';", "');"));
        } else if let Some(value) = line.strip_prefix("export default ") {
            exports.push_str("default: $default,");
            body.extend(["const $default = ", value]);
        } else if let Some(declaration) = line.strip_prefix("export ") {
            let name = declaration.trim_start_matches("async ").split([' ', '(']).nth(1);
            exports.extend([name.unwrap_or_default(), ","]);
            body.push_str(declaration);
        } else {
            body.push_str(line);
        }
        body.push('\n');
    }
    format!("{body}return {{{exports}}};\n")
}

/// Rewrites only the final `export{a as b,…}` of a vendored library, so its licence stays.
fn convert_vendored(source: &str) -> String {
    let (body, list) = source.rsplit_once("export{").unwrap_or((source, ""));
    let mut exports = String::new();
    for (inner, outer) in list.split([',', '}']).filter_map(|pair| pair.split_once(" as ")) {
        exports.extend([outer, ":", inner, ","]);
    }
    format!("{body}return {{{exports}}};\n")
}

#[cfg(all(test, not(madsim)))]
mod tests {
    use super::*;

    #[test]
    fn module_becomes_a_function_without_comments() {
        let source = "// What it is.
            import { a } from '../a.js';
            import {
              b,
            } from './b.js';

            /**
             * @param {import('./c.js').C} c
             */
            export async function far(/** @type {C} */c) {
              return await import('./d.js');
            }
            export const HOME = 'http://a/*/b';
            export default { a };";
        let joined = [
            "define('pages/x.js', (need, load) => {",
            "const { a } = need('../a.js');",
            "const {\nb,\n} = need('./b.js');",
            "async function far(c) {\nreturn await load('./d.js');\n}",
            "const HOME = 'http://a/*/b';",
            "const $default = { a };",
            "return {far,HOME,default: $default,};",
            "});\n",
        ];
        assert_eq!(module("pages/x.js", source), joined.join("\n"));
    }

    #[test]
    fn library_keeps_its_licence() {
        let joined =
            module("vendor/x.js", "/** Ours */let a,b;export{a as one,b as two};\n//# map");
        assert!(joined.ends_with("/** Ours */let a,b;return {one:a,two:b,};\n});\n"), "{joined}");
    }
}
