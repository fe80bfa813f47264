//! A namespace is what stands before the slash in an id, a request id or a queue: `shop/report`. Log, state
//! and history know whole names alone, and nothing else is kept of a namespace (P12.10).

use alloc::format;
use alloc::string::String;

/// In the place of a queue's own name: all queues of the namespace.
pub const ALL: &str = "*";

/// The namespace of a name; empty when it has none.
pub fn of(name: &str) -> &str {
    name.split_once('/').map_or("", |(namespace, _)| namespace)
}

/// A name as it is called inside a namespace. One of another namespace stays as it is.
pub fn short<'a>(namespace: &str, name: &'a str) -> &'a str {
    let rest = name.strip_prefix(namespace).filter(|_| !namespace.is_empty());
    rest.and_then(|rest| rest.strip_prefix('/')).unwrap_or(name)
}

/// What a name means inside a namespace: whatever it says, nothing outside. A whole one stays as it is.
pub fn whole(namespace: &str, name: &str) -> String {
    match namespace {
        "" => name.into(),
        _ => format!("{namespace}/{}", short(namespace, name)),
    }
}

/// What all queues begin with that a word such as `shop/*` stands for; `None` when it names one.
pub fn stem(word: &str) -> Option<&str> {
    word.strip_suffix(ALL).filter(|stem| stem.ends_with('/'))
}

/// Whether a word of a pass, a worker or a filter means this queue.
pub fn means(word: &str, queue: &str) -> bool {
    word == queue || stem(word).is_some_and(|stem| queue.starts_with(stem))
}

/// The same for a list of them, where none means all.
pub fn covers(words: &[impl AsRef<str>], queue: &str) -> bool {
    words.is_empty() || words.iter().any(|word| means(word.as_ref(), queue))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_name_leads_out_of_a_namespace() {
        for name in ["a", "shop", "shop/a", "shop2/a", "bank/a", "/a", "../a", "shop/shop/a"] {
            let once = whole("shop", name);
            assert_eq!(of(&once), "shop");
            assert_eq!(whole("shop", &once), once);
        }
    }

    #[test]
    fn a_star_means_the_queues_of_one_namespace() {
        assert!(means("shop/*", "shop/mail") && means("mail", "mail"));
        assert!(!means("shop/*", "shop2/mail") && !means("shop/*", "shop"));
        assert!(!means("*", "mail") && !means("mail", "shop/mail"));
        assert!(!means("shop/mail", "shop/*"));
    }
}
