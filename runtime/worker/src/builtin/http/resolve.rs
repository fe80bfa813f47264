//! Puts the values of secrets into a request.

use dtask_client::api::http::{HttpPayload, SecretHeader, UrlSource, parse_url};
use hyper::header::HeaderValue;
use url::{Position, Url};

use crate::builtin::secrets::{SecretMask, SecretUnavailable, Secrets};

/// A request with all of its headers, and its URL.
#[derive(Clone)]
pub(super) struct ResolvedRequest {
    pub(super) payload: HttpPayload,
    pub(super) url: Url,
}

/// Resolves the secrets of a payload. Also returns the mask that hides them in the response.
pub(super) fn secrets(
    mut payload: HttpPayload,
    secrets: &Secrets,
) -> Result<(ResolvedRequest, SecretMask), SecretUnavailable> {
    let (mut values, mut parts) = (Vec::new(), Vec::new());
    let url = match &payload.target {
        UrlSource::Url(url) => url.clone(),
        UrlSource::Secret(name) => {
            let value = secrets.resolve(name)?;
            let url =
                parse_url(None, &value).map_err(|wrong| SecretUnavailable::invalid(name, wrong))?;
            // Error pages often repeat the path or the query, which hold a webhook's credential.
            let rest = &url[Position::BeforePath..Position::AfterQuery];
            parts.extend([url.as_str(), rest, url.path()].map(str::to_owned));
            parts.extend(url.query().map(str::to_owned));
            values.push(value);
            url
        }
    };
    for SecretHeader { name, prefix, secret } in std::mem::take(&mut payload.secret_headers) {
        let value = secrets.resolve(&secret)?;
        let mut header = HeaderValue::try_from(prefix + &value).map_err(|_| {
            let problem = "contains a line break or control character, so it cannot be a header";
            SecretUnavailable::invalid(&secret, problem)
        })?;
        header.set_sensitive(true);
        payload.headers.insert(name, header);
        // The value can include the scheme, as in `Bearer TOKEN`.
        parts.extend(value.split(' ').map(str::to_owned));
        values.push(value);
    }
    Ok((ResolvedRequest { payload, url }, SecretMask::new(&values, &parts)))
}
