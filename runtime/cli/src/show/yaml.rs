//! Writes YAML that readers of YAML 1.1 (PyYAML, Ruby, many Go tools) and 1.2 read alike. The YAML
//! library follows 1.2 and would leave `NO`, `12:30` or `2026-01-05` bare, which 1.1 reads as a
//! boolean, a number and a date.

use serde_json::Value;

use crate::files::input::AMBIGUOUS_BREAKS;

/// Formats a value as one YAML document. The library cannot choose the style of a scalar, so the
/// affected scalars get a prefix that forces the style and is then removed from the output.
pub(crate) fn to_string(mut value: Value) -> Result<String, serde_norway::Error> {
    let json = value.to_string();
    let mut marker = "marker".to_owned();
    while json.contains(&marker) {
        marker = format!("marker{}", uuid::Uuid::now_v7().simple());
    }
    mark(&mut value, &marker);
    let text = serde_norway::to_string(&value)?;
    Ok(["\\0", "@", "x"].iter().fold(text, |text, it| text.replace(&format!("{it}{marker}"), "")))
}

/// Adds the prefix that forces the style of a string. A NUL needs double quotes, in which line
/// endings are escaped, and a leading `@` needs quotes of any kind.
fn mark_string(text: &mut String, marker: &str) {
    if text.contains(AMBIGUOUS_BREAKS) {
        text.insert_str(0, &format!("\0{marker}"));
    } else if needs_quotes(text) {
        text.insert_str(0, &format!("@{marker}"));
    }
}

fn mark(value: &mut Value, marker: &str) {
    match value {
        Value::String(text) => mark_string(text, marker),
        Value::Number(number) => {
            // YAML 1.1 reads `1e21` as a string: a float needs a point and a signed exponent.
            if let Some((digits, exponent)) = number.to_string().split_once('e') {
                let point = if digits.contains('.') { "" } else { ".0" };
                let sign = if exponent.starts_with(['+', '-']) { "" } else { "+" };
                // A scalar that starts with a letter stays plain.
                *value = format!("x{marker}{digits}{point}e{sign}{exponent}").into();
            }
        }
        Value::Array(items) => items.iter_mut().for_each(|item| mark(item, marker)),
        Value::Object(members) => {
            for (mut key, mut member) in std::mem::take(members) {
                mark_string(&mut key, marker);
                mark(&mut member, marker);
                members.insert(key, member);
            }
        }
        Value::Null | Value::Bool(_) => {}
    }
}

/// Whether a YAML 1.1 reader could take the bare text for something other than a string.
fn needs_quotes(text: &str) -> bool {
    const WORDS: [&str; 13] =
        ["y", "n", "yes", "no", "on", "off", "true", "false", "null", "=", "<<", ".inf", ".nan"];
    let only =
        |text: &str, others: &str| text.chars().all(|c| c.is_ascii_digit() || others.contains(c));
    let unsigned = text.strip_prefix(['+', '-']).unwrap_or(text);
    let is_number = match unsigned.split_at_checked(2) {
        Some(("0x" | "0X" | "0b" | "0B" | "0o" | "0O", digits)) => only(digits, "_abcdefABCDEF"),
        _ => {
            let (digits, exponent) = unsigned.split_once(['e', 'E']).unwrap_or((unsigned, ""));
            digits.starts_with(|c: char| c.is_ascii_digit() || c == '.')
                && only(digits, "_.,:")
                && only(exponent, "+-")
        }
    };
    let is_date = text.split_once('-').is_some_and(|(year, rest)| {
        year.len() == 4 && only(year, "") && rest.contains('-') && only(rest, "-+:.TtZ \t")
    });
    is_number || is_date || WORDS.iter().any(|word| unsigned.eq_ignore_ascii_case(word))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn written(value: Value) -> String {
        let text = to_string(value.clone()).expect("it is YAML");
        assert_eq!(serde_norway::from_str::<Value>(&text).expect(&text), value);
        text
    }

    #[test]
    fn strings_that_yaml_1_1_reads_as_other_types_are_quoted() {
        let words = "NO off Yes y = << 12:30 -1:20:30.5 1_000 0b1_0 0x_f 0777 1_0.5e+3 2026-01-05 \
                     2026-01-05T09:00:00Z";
        for text in words.split(' ').chain(["2026-1-5 9:00:00 -5"]) {
            assert_eq!(written(json!({ text: [text] })), format!("'{text}':\n- '{text}'\n"));
        }
    }

    #[test]
    fn other_strings_stay_bare() {
        for text in ["1h30m", "30 2 * * 1-5", "12-25", "./run", "north", "marker", "xmarker"] {
            assert_eq!(written(json!([text, "no"])), format!("- {text}\n- 'no'\n"));
        }
    }

    #[test]
    fn characters_that_end_a_line_only_in_yaml_1_1_are_escaped() {
        let value = json!({"a\u{2029}": ["a\u{2028}b\n", "\u{85}"]});
        let text = written(value.clone());
        assert_eq!(crate::files::input::yaml_documents(&text).expect(&text)[0].value, value);
    }

    #[test]
    fn floats_have_a_point_and_a_signed_exponent() {
        assert_eq!(written(json!([1e21, -1.5e-9, 2.5])), "- 1.0e+21\n- -1.5e-9\n- 2.5\n");
    }
}
