//! Namespaces. A namespace is the prefix before the slash in a task id, request id or queue name,
//! as in `shop/report`. The log, state and history store only such qualified names, and there is no
//! separate namespace object (P12.10).

use alloc::format;
use alloc::string::String;

/// The local queue name that stands for all queues of a namespace.
pub const WILDCARD: &str = "*";

/// The namespace of `name`, or an empty string if it has none.
pub fn of(name: &str) -> &str {
    name.split_once('/').map_or("", |(namespace, _)| namespace)
}

/// Strips `namespace` from `name`. A name in another namespace is returned unchanged.
pub fn local_name<'a>(namespace: &str, name: &'a str) -> &'a str {
    // `memcmp` is very slow on the dangling pointer of an empty string, so it is not called.
    if namespace.is_empty() {
        return name;
    }
    name.strip_prefix(namespace).and_then(|rest| rest.strip_prefix('/')).unwrap_or(name)
}

/// Prefixes `name` with `namespace` if necessary. The result is always inside the namespace.
pub fn qualify(namespace: &str, name: &str) -> String {
    match namespace {
        "" => name.into(),
        _ => format!("{namespace}/{}", local_name(namespace, name)),
    }
}

/// The prefix of a wildcard pattern (`shop/` for `shop/*`), or `None` for a plain queue name.
pub fn wildcard_prefix(pattern: &str) -> Option<&str> {
    pattern.strip_suffix(WILDCARD).filter(|stem| stem.ends_with('/'))
}

/// Whether a queue pattern of an access token, worker or filter matches `queue`.
pub fn matches(pattern: &str, queue: &str) -> bool {
    pattern == queue || wildcard_prefix(pattern).is_some_and(|stem| queue.starts_with(stem))
}

/// Whether any pattern matches `queue`. An empty list matches every queue.
pub fn matches_any(patterns: &[impl AsRef<str>], queue: &str) -> bool {
    patterns.is_empty() || patterns.iter().any(|pattern| matches(pattern.as_ref(), queue))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn qualified_name_never_escapes_its_namespace() {
        for name in ["a", "shop", "shop/a", "shop2/a", "bank/a", "/a", "../a", "shop/shop/a"] {
            let once = qualify("shop", name);
            assert_eq!(of(&once), "shop");
            assert_eq!(qualify("shop", &once), once);
        }
    }

    #[test]
    fn wildcard_matches_the_queues_of_one_namespace() {
        assert!(matches("shop/*", "shop/mail") && matches("mail", "mail"));
        assert!(!matches("shop/*", "shop2/mail") && !matches("shop/*", "shop"));
        assert!(!matches("*", "mail") && !matches("mail", "shop/mail"));
        assert!(!matches("shop/mail", "shop/*"));
    }
}
