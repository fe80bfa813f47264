//! S131: no node gives a final refusal to an access token that the cluster has acknowledged, however
//! far it is behind.

use std::sync::Arc;
use std::time::Duration;

use dtask_client::api::Reason;
use dtask_core::api::{Mutation, Reply, Request};
use dtask_core::grant::{Role, TokenGrant};
use dtask_core::time::Timestamp;
use dtask_server::edge::authn::Authenticator;
use dtask_server::host::inbox::NodeHandle;

use super::monitor::MonitorHandle;
use crate::check::Violation;

const PERIOD: Duration = Duration::from_millis(700);
const TOKENS_MAX: u8 = 20;

/// Presents the newest token to the node at `place`, and creates the next one while that node leads.
pub(super) async fn check_tokens(
    monitor: MonitorHandle,
    place: usize,
    node: NodeHandle,
    authenticator: Arc<Authenticator>,
) {
    loop {
        let (newest, leads) = {
            let books = monitor.books();
            (books.newest_token, !books.healed && books.nodes[place].leads_since.is_some())
        };
        let checked =
            if newest > 0 { authenticator.check_token(&[newest; 32]).await } else { Ok(()) };
        if checked.is_err_and(|error| !error.is(Reason::NoLeader)) {
            let what = format!("node {} refuses the valid token {newest}", place + 1);
            monitor.books().record_verdict(Err(Violation::new("S131", what)));
        }
        if leads
            && newest < TOKENS_MAX
            && let Ok(Reply::Applied { .. }) = node.request(creation(newest + 1)).await
        {
            let mut books = monitor.books();
            books.newest_token = books.newest_token.max(newest + 1);
        }
        tokio::time::sleep(PERIOD).await;
    }
}

fn creation(number: u8) -> Request {
    let grant = TokenGrant {
        hash: [number; 32],
        role: Role::Read,
        kinds: Vec::new(),
        queues: Vec::new(),
        namespaced: false,
        created_at: Timestamp::default(),
        expires_at: None,
        former: Vec::new(),
        children: false,
        session: None,
    };
    let (name, pass) = (format!("token-{number}").into(), Some(Box::new(grant)));
    Request::Mutate(Mutation::SetTokenGrant { name, pass })
}
