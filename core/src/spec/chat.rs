//! Formats untrusted text so that Slack, Mattermost, Discord and Rocket.Chat show it as text.
//!
//! These systems share no escape character, but all of them have Markdown's code spans and blocks.
//! Some also find mentions in code, so mentions and links are broken with an invisible character as
//! well. Notifications of feature level 3 store this output, which must therefore not change.

use alloc::format;
use alloc::string::String;

/// The most characters of a code span and of a code block, once `&`, `<` and `>` are escaped.
/// Discord refuses a message of more than 2,000. Other systems split a long one, which ends its code.
const SPAN_CHARS_MAX: usize = 500;
const BLOCK_CHARS_MAX: usize = 1_000;

const ZERO_WIDTH_SPACE: char = '\u{200b}';

/// Returns plain words unchanged, and any other text as a code span. A long text loses its end.
pub fn inline(text: &str) -> String {
    let text = text.trim();
    let (kept, rest) = text.split_at(fitting_bytes(text.chars(), SPAN_CHARS_MAX));
    let cut = if rest.is_empty() { "" } else { "..." };
    match is_plain(kept) {
        true => format!("{kept}{cut}"),
        false => format!("`{}{cut}`", inert(kept).replace('\n', " ")),
    }
}

/// Returns lines as a code block. A long text loses its start.
pub fn block(text: &str) -> String {
    let start = text.len() - fitting_bytes(text.chars().rev(), BLOCK_CHARS_MAX);
    format!("```\n{}\n```", inert(&text[start..]))
}

/// Whether no system finds markup in a text that does not start a line.
fn is_plain(text: &str) -> bool {
    text.char_indices().all(|(at, c)| match c {
        // Other colons can enclose an emoji, and other underscores an emphasis.
        ':' => text[at + 1..].starts_with(' '),
        '_' => {
            let is_word = |c: char| c.is_ascii_alphanumeric();
            text[..at].ends_with(is_word) && text[at + 1..].starts_with(is_word)
        }
        _ => c.is_ascii_alphanumeric() || " ,.;'\"()-/=%".contains(c),
    })
}

/// Replaces the characters that end code or reorder text, and breaks mentions and links.
fn inert(text: &str) -> String {
    let mut out = String::new();
    for c in text.chars() {
        match c {
            '`' => out.push('\u{2cb}'),
            '@' | ']' => out.extend([c, ZERO_WIDTH_SPACE]),
            '\n' | '\t' => out.push(c),
            '\0'..='\x1f'
            | '\x7f'..='\u{9f}'
            | '\u{2028}'..='\u{202e}'
            | '\u{2066}'..='\u{2069}' => {
                out.push(' ');
            }
            _ => out.push(c),
        }
    }
    out
}

/// The length in bytes of the first characters that take at most `max` UTF-16 units in a message.
fn fitting_bytes(chars: impl Iterator<Item = char>, max: usize) -> usize {
    let mut size = 0;
    let fits = |c: &char| {
        size += match c {
            '&' | '<' | '>' => "&amp;".len(),
            '@' | ']' => 2,
            _ => c.len_utf16(),
        };
        size <= max
    };
    chars.take_while(fits).map(char::len_utf8).sum()
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    #[test]
    fn only_text_that_can_be_markup_becomes_code() {
        for plain in ["exit code 1: can't read /srv/in_file.csv (50%)", "shop/daily-report", ""] {
            assert_eq!(inline(plain), plain);
        }
        for markup in ["*a*", "_a_", "a__b__c", "~a~", ":x:", "#general", "||a||", "$a$", "a\\"] {
            assert_eq!(inline(markup), format!("`{markup}`"));
        }
        assert_eq!(inline("@all\r\n# [a](b)` "), "`@\u{200b}all  # [a]\u{200b}(b)\u{2cb}`");
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..Default::default() })]
        #[test]
        fn text_never_leaves_its_code_or_exceeds_its_size(
            text in "([`@<>&*\r\n \u{202e}é🦀]|```|\\]\\(|everyone){1,600}"
        ) {
            for (code, fence, max) in [(inline(&text), "`", 505), (block(&text), "```", 1_008)] {
                let inner = code.strip_prefix(fence).and_then(|it| it.strip_suffix(fence));
                let inner = inner.unwrap_or(&code);
                prop_assert!(inner != code || !code.contains(['@', '*', '<', '\n']));
                let is_clean = !inner.contains(['`', '\r', '\u{202e}']);
                prop_assert!(is_clean);
                prop_assert!(!inner.contains("@everyone") && !inner.contains("]("));
                prop_assert!(code.replace(['&', '<', '>'], "&amp;").encode_utf16().count() <= max);
            }
        }
    }
}
