//! Fuzzes the parsers that are too small for a target each. Their properties are stated one by one.

use std::time::{Duration, SystemTime};

use axum::http::uri::Authority;
use axum::http::{HeaderMap, HeaderValue};
use bytes::Bytes;
use dtask_client::address;
use dtask_client::api::{http, when};
use dtask_core::log::BackupHeader;
use dtask_core::spec::{Rate, TraceContext};
use dtask_core::time::Timestamp;
use dtask_server::http::origin::AllowedHosts;
use dtask_server::service::page::PagePosition;
use dtask_worker::{SecretMask, StderrTail, UrlPrefix, retry_after};
use percent_encoding::percent_decode_str;

use crate::meter;

/// The first byte selects the parser, and for a stream the size of its chunks.
pub(crate) fn run(data: &[u8]) {
    let Some((&choice, bytes)) = data.split_first() else { return };
    let (text, size) = (&*String::from_utf8_lossy(bytes), usize::from(choice / 8) + 1);
    let (first, rest) = text.split_once('\n').unwrap_or((text, ""));
    match choice % 8 {
        0 => secret_mask(first, rest, size),
        1 => last_line(bytes, size),
        2 => url_prefix(first, rest),
        3 => http_payload(bytes),
        4 => backup_header(bytes),
        5 => page_token(text),
        6 => headers(first, rest),
        _ => options(text),
    }
}

/// Chunking does not change the masked output, and no secret remains in it.
fn secret_mask(secrets: &str, output: &str, size: usize) {
    let secrets: Vec<String> = secrets.split(',').take(4).map(String::from).collect();
    let mask = SecretMask::new(&secrets, &[]);
    let whole = mask.all(Bytes::copy_from_slice(output.as_bytes()));
    let (mut held, mut streamed) = (Bytes::new(), Vec::new());
    for chunk in output.as_bytes().chunks(size) {
        streamed.extend(mask.chunk(&mut held, Bytes::copy_from_slice(chunk)));
    }
    streamed.extend(mask.all(held));
    assert_eq!(streamed, whole);
    // The replacement can complete a secret that has an asterisk.
    for secret in secrets.iter().filter(|it| !it.is_empty() && !it.contains('*')) {
        assert!(!String::from_utf8_lossy(&whole).contains(secret), "{secret:?} is in {whole:?}");
    }
}

/// The last line of stderr is short and printable, and does not depend on chunking.
fn last_line(stderr: &[u8], size: usize) {
    let [line, whole] = [size, usize::MAX].map(|size| {
        let mut tail = StderrTail::default();
        stderr.chunks(size).for_each(|chunk| tail.push(chunk));
        tail.last_line(str::to_owned)
    });
    assert_eq!(line, whole);
    let line = line.unwrap_or_default();
    assert!(line.chars().count() <= 201 && !line.contains(char::is_control), "{line:?}");
}

/// An allowed URL stays within the prefix, even at a server that decodes its path once more.
fn url_prefix(prefix: &str, url: &str) {
    let (Ok(allowed), Ok(url)) = (prefix.parse::<UrlPrefix>(), http::parse_url(None, url)) else {
        return;
    };
    let prefix = http::parse_url(None, prefix).expect("a prefix is a URL");
    assert!(allowed.covers(&prefix));
    if !allowed.covers(&url) {
        return;
    }
    assert_eq!(
        (url.scheme(), url.host(), url.port()),
        (prefix.scheme(), prefix.host(), prefix.port())
    );
    let own = prefix.path().trim_end_matches('/');
    let below = url.path().strip_prefix(own).expect("the path starts with the prefix");
    let below = percent_decode_str(below).decode_utf8_lossy();
    assert!(below.is_empty() || below.starts_with('/'), "{url}");
    assert!(own.is_empty() || below.split(['/', '\\']).all(|segment| segment != ".."), "{url}");
}

/// The payload of an `http` task cannot set the headers that frame or route the request.
fn http_payload(payload: &[u8]) {
    let Ok(request) = http::parse(payload) else { return };
    let secret = request.secret_headers.iter().map(|header| &header.name);
    for name in request.headers.keys().chain(secret) {
        let name = name.as_str().replace('_', "-");
        assert!(!["host", "content-length", "transfer-encoding"].contains(&&*name), "{name}");
    }
    if let http::UrlSource::Url(url) = request.target {
        assert_eq!(http::parse_url(None, url.as_str()), Ok(url));
    }
}

/// The header of a backup survives a round trip. The input is its body.
fn backup_header(body: &[u8]) {
    let numbers = [1, crc32c::crc32c(body), body.len() as u32].map(u32::to_le_bytes);
    let file = [b"DTASKBAK", numbers.as_flattened(), body].concat();
    if let Ok((header, end)) = meter::bounded(file.len(), 64, || BackupHeader::decode(&file)) {
        assert_eq!(end, file.len());
        let encoded = header.encode();
        assert_eq!(BackupHeader::decode(&encoded), Ok((header, encoded.len())));
    }
}

/// A page token survives a round trip, and is refused for other filters.
fn page_token(text: &str) {
    if let Ok(Some(position)) = PagePosition::read(&format!("00000007.{text}"), 7) {
        let token = position.token(7);
        assert!(PagePosition::read(&token, 8).is_err());
        assert_eq!(PagePosition::read(&token, 7), Ok(Some(position)));
    }
}

/// Reads the text as `Host`, as `Retry-After` and `Date`, and as `traceparent` and `tracestate`.
fn headers(first: &str, second: &str) {
    // A browser sends neither a user name nor anything but a port after the host.
    if let Ok(authority) = first.parse::<Authority>()
        && first == format!("{}:{}", authority.host(), authority.port_u16().unwrap_or(0))
        && !authority.host().contains(['[', ']'])
    {
        let host = authority.host().to_ascii_lowercase();
        let host = host.strip_suffix('.').unwrap_or(&host);
        let is_own =
            ["localhost", "node.test"].contains(&host) || host.parse::<std::net::IpAddr>().is_ok();
        assert_eq!(AllowedHosts::new(["node.test:80"]).allows(first), is_own, "{first}");
    }
    if let [Ok(wait), Ok(date)] = [first, second].map(HeaderValue::from_str) {
        let mut headers = HeaderMap::new();
        headers.insert("retry-after", wait);
        headers.insert("date", date);
        let delay = retry_after(&headers, SystemTime::UNIX_EPOCH);
        if let Some(seconds) = first.parse::<u32>().ok().filter(|_| !first.starts_with('+')) {
            assert_eq!(delay, Some(Duration::from_secs(seconds.into())));
        }
    }
    if let Ok(trace) = TraceContext::parse(first, second) {
        assert_eq!(trace.state(), second);
        assert_eq!(TraceContext::parse(trace.parent(), trace.state()).as_ref(), Ok(&trace));
    }
}

/// A rate survives a round trip, a relative time has its sign, and a suggested address is valid.
fn options(text: &str) {
    if let Ok(rate) = Rate::parse("rate", text) {
        assert_eq!(Rate::parse("rate", &rate.to_string()), Ok(rate));
    }
    let now = Timestamp::from_seconds(1_800_000_000);
    if let Ok(at) = when::parse_query_time("since", text, now) {
        assert!(!text.starts_with('-') || at <= now, "{at}");
        assert!(!text.starts_with('+') || at >= now, "{at}");
    }
    assert!(address::is_valid(&address::suggest(text, 7100)));
}
