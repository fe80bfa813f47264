//! Puts the values of secrets into a request.

use dtask_client::api::http::{Payload, SecretHeader, Target, address};
use hyper::header::HeaderValue;
use url::{Position, Url};

use crate::builtin::secrets::{Mask, Secrets, Unavailable};

/// A request with all of its headers, and its URL.
pub(super) struct Call {
    pub(super) payload: Payload,
    pub(super) url: Url,
}

/// Resolves the secrets of a payload. Also returns the mask that hides them in the response.
pub(super) fn secrets(
    mut payload: Payload,
    secrets: &Secrets,
) -> Result<(Call, Mask), Unavailable> {
    let (mut values, mut parts) = (Vec::new(), Vec::new());
    let url = match &payload.target {
        Target::Url(url) => url.clone(),
        Target::Secret(name) => {
            let value = secrets.resolve(name)?;
            let url = address(None, &value).map_err(|wrong| Unavailable::invalid(name, wrong))?;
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
            Unavailable::invalid(&secret, problem)
        })?;
        header.set_sensitive(true);
        payload.headers.insert(name, header);
        // The value can include the scheme, as in `Bearer TOKEN`.
        parts.extend(value.split(' ').map(str::to_owned));
        values.push(value);
    }
    Ok((Call { payload, url }, Mask::new(&values, &parts)))
}
