//! Validates `HOST:PORT` addresses, and suggests a correction for an invalid one.

pub fn is_valid(text: &str) -> bool {
    text.rsplit_once(':').is_some_and(|(host, port)| {
        !host.is_empty() && !host.contains('/') && port.parse::<u16>().is_ok()
    })
}

/// Returns the address that `text` was probably meant to be. `port` is the default port.
pub fn suggest(text: &str, port: u16) -> String {
    let rest = text.split_once("://").map_or(text, |(_, rest)| rest);
    let bare = rest.split('/').next().unwrap_or_default().trim();
    let host = bare.split(':').next().unwrap_or_default();
    if is_valid(bare) {
        bare.to_owned()
    } else if let Ok(port) = bare.trim_start_matches(':').parse::<u16>() {
        format!("127.0.0.1:{port}")
    } else if host.is_empty() {
        format!("127.0.0.1:{port}")
    } else {
        format!("{host}:{port}")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invalid_address_gets_a_valid_suggestion() {
        for (text, meant) in [
            ("21100", "127.0.0.1:21100"),
            (":21100", "127.0.0.1:21100"),
            ("http://10.0.0.1:21100", "10.0.0.1:21100"),
            ("https://db.example/", "db.example:7100"),
            ("db.example", "db.example:7100"),
            ("db.example:high", "db.example:7100"),
            ("", "127.0.0.1:7100"),
        ] {
            assert!(!is_valid(text), "{text}");
            assert_eq!(suggest(text, 7100), meant, "{text}");
            assert!(is_valid(meant), "{meant}");
        }
        for address in ["localhost:1", "[::1]:7100", "node_1:65535"] {
            assert!(is_valid(address), "{address}");
        }
    }
}
