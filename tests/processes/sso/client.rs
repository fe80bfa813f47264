//! An HTTP client that keeps cookies like a browser, but never follows a redirect.

use std::collections::BTreeMap;

use anyhow::{Context as _, Result, ensure};
use serde_json::{Value, json};
use url::{Url, form_urlencoded};

use crate::request::Request;
use crate::sso::mock::{CLIENT_ID, MockProvider, issuer_of, sends_iss, valid_now};
use crate::sso::{PATIENCE, Site, merged};

pub(crate) const SESSION_COOKIE: &str = "__Host-dtask";

#[derive(Debug)]
pub(crate) struct Response {
    pub(crate) status: u16,
    headers: Vec<(String, String)>,
    pub(crate) body: String,
}

impl Response {
    pub(crate) fn header(&self, name: &str) -> Option<&str> {
        self.headers.iter().find(|it| it.0 == name).map(|it| &*it.1)
    }

    /// Fails unless the response has this status, and its body contains `text`.
    pub(crate) fn require(self, status: u16, text: &str) -> Result<Self> {
        let is_right = self.status == status && self.body.contains(text);
        ensure!(is_right, "expected {status} with {text:?}, got {self:?}");
        Ok(self)
    }

    /// The body of a response with the status 200.
    pub(crate) fn json(self) -> Result<Value> {
        Ok(serde_json::from_str(&self.require(200, "")?.body)?)
    }
}

/// A login that has been sent to the provider.
pub(crate) struct Login(Url);

impl Login {
    pub(crate) fn parameter(&self, name: &str) -> String {
        self.0.query_pairs().find(|it| it.0 == name).map(|it| it.1.into()).unwrap_or_default()
    }

    /// The claims of a valid ID token for this login.
    pub(crate) fn claims(&self, person: &Value) -> Value {
        let issuer = issuer_of(&self.0);
        let nonce = json!({"nonce": self.parameter("nonce")});
        merged(&merged(&valid_now(issuer, CLIENT_ID), &nonce), person)
    }

    /// The path to which the provider sends the browser, with a code that is worth `id_token`.
    pub(crate) fn callback_with(&self, mock: &MockProvider, id_token: String) -> Result<String> {
        let code = mock.issue_code(&self.0, id_token)?;
        let (issuer, state) = (issuer_of(&self.0), encode(&self.parameter("state")));
        let iss =
            if sends_iss(issuer) { format!("&iss={}", encode(issuer)) } else { String::new() };
        Ok(format!("/v1/sso/callback?code={code}{iss}&state={state}"))
    }

    /// Like [`Self::callback_with`], for a valid ID token of `person`.
    pub(crate) fn callback(&self, mock: &MockProvider, person: &Value) -> Result<String> {
        self.callback_with(mock, mock.sign(&self.claims(person))?)
    }
}

#[derive(Clone)]
pub(crate) struct Client<'a> {
    site: &'a Site,
    /// The node that receives the requests. They name the site's URL, as behind a load balancer.
    pub(crate) node: usize,
    pub(crate) headers: Vec<String>,
    pub(crate) cookies: BTreeMap<String, String>,
}

impl<'a> Client<'a> {
    pub(crate) fn new(site: &'a Site) -> Self {
        Self { site, node: 1, headers: Vec::new(), cookies: BTreeMap::new() }
    }

    pub(crate) fn with_bearer(site: &'a Site, secret: &str) -> Self {
        Self { headers: vec![format!("authorization: Bearer {secret}")], ..Self::new(site) }
    }

    /// A copy of this client that uses another node.
    pub(crate) fn at(&self, node: usize) -> Self {
        Self { node, ..self.clone() }
    }

    pub(crate) fn get(&mut self, path: &str) -> Result<Response> {
        self.send("GET", path, None)
    }

    pub(crate) fn post(&mut self, path: &str, body: &Value) -> Result<Response> {
        self.send("POST", path, Some(&body.to_string()))
    }

    /// The session that the node sees, or null.
    pub(crate) fn session(&mut self) -> Result<Value> {
        Ok(self.get("/v1/sso")?.json()?["session"].take())
    }

    /// The status of a request that needs the role `read`.
    pub(crate) fn status(&mut self) -> Result<u16> {
        Ok(self.get("/v1/cluster")?.status)
    }

    /// Waits for a [`Self::status`]. A follower may learn of a change later than the leader.
    pub(crate) fn wait_for_status(&mut self, status: u16) -> Result<()> {
        let (site, what) = (self.site, format!("status {status} at node {}", self.node));
        site.cluster.until(&what, PATIENCE, |_| Ok((self.status()? == status).then_some(())))
    }

    pub(crate) fn start_login(&mut self, provider: &str, next: &str) -> Result<Login> {
        self.follow_to_provider(&format!("/v1/sso/login?provider={provider}&next={}", encode(next)))
    }

    /// Starts the login of a link.
    pub(crate) fn follow_to_provider(&mut self, path: &str) -> Result<Login> {
        let response = self.get(path)?.require(303, "")?;
        Ok(Login(response.header("location").context("no location")?.parse()?))
    }

    /// Goes through a whole login, and returns the callback's response.
    pub(crate) fn try_login(
        &mut self,
        mock: &MockProvider,
        provider: &str,
        person: &Value,
    ) -> Result<Response> {
        let callback = self.start_login(provider, "/")?.callback(mock, person)?;
        self.get(&callback)
    }

    /// Logs in, and returns the session.
    pub(crate) fn log_in(
        &mut self,
        mock: &MockProvider,
        provider: &str,
        person: &Value,
    ) -> Result<Value> {
        self.try_login(mock, provider, person)?.require(303, "")?;
        let session = self.session()?;
        ensure!(session.is_object(), "the login of {person} gave no session");
        Ok(session)
    }

    /// Requests a callback that must be refused, and must not log the client in.
    pub(crate) fn refused(&mut self, callback: &str, status: u16, text: &str) -> Result<Response> {
        let response = self.get(callback)?.require(status, text)?;
        ensure!(!self.cookies.contains_key(SESSION_COOKIE), "a refused login set the cookie");
        Ok(response)
    }

    /// Requests a callback that must log the client in.
    pub(crate) fn admitted(&mut self, callback: &str) -> Result<Response> {
        let response = self.get(callback)?.require(303, "")?;
        ensure!(self.status()? == 200, "the node refuses the session that it has just created");
        Ok(response)
    }

    fn send(&mut self, method: &str, path: &str, json: Option<&str>) -> Result<Response> {
        let mut headers = self.headers.clone();
        headers.push(format!("host: 127.0.0.1:{}", self.site.port()));
        let cookies: Vec<String> = self.cookies.iter().map(|(k, v)| format!("{k}={v}")).collect();
        headers.extend((!cookies.is_empty()).then(|| format!("cookie: {}", cookies.join("; "))));
        let (port, ca) = match self.site.proxy_port {
            Some(port) => (port, self.site.path("site.pem")),
            None => (self.site.cluster.http_port(self.node), self.site.path("ca.pem")),
        };
        let request =
            Request { port, ca: Some(ca.as_ref()), method, path, headers: &headers, json };
        let (head, body) = request.send()?.into_parts();
        let headers = head.headers.iter().map(|(k, v)| Ok((k.to_string(), v.to_str()?.to_owned())));
        let headers = headers.collect::<Result<Vec<_>>>()?;
        for (_, cookie) in headers.iter().filter(|it| it.0 == "set-cookie") {
            let (name, rest) = cookie.split_once('=').context("a cookie has no name")?;
            if rest.contains("Max-Age=0") {
                self.cookies.remove(name);
            } else {
                self.cookies.insert(name.into(), rest.split(';').next().unwrap_or(rest).into());
            }
        }
        Ok(Response { status: head.status.as_u16(), headers, body })
    }
}

pub(crate) fn encode(text: &str) -> String {
    form_urlencoded::byte_serialize(text.as_bytes()).collect()
}
