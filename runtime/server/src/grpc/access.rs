//! `AccessService` over a node's calls.

use std::sync::Arc;

use dtask_proto::v1;
use dtask_proto::v1::access_service_server::AccessService;
use tonic::Request;

use super::{Answer, answer};
use crate::service::{Call, Calls};

/// `AccessService` of one node.
#[derive(Clone)]
pub struct AccessEdge(pub Arc<Calls>);

#[tonic::async_trait]
impl AccessService for AccessEdge {
    async fn create_token(
        &self,
        request: Request<v1::CreateTokenRequest>,
    ) -> Answer<v1::CreateTokenResponse> {
        let call = Call::from(request.metadata());
        answer(self.0.create_token(call, request.into_inner()).await)
    }

    async fn list_tokens(
        &self,
        _: Request<v1::ListTokensRequest>,
    ) -> Answer<v1::ListTokensResponse> {
        answer(self.0.tokens().await)
    }

    async fn revoke_token(
        &self,
        request: Request<v1::RevokeTokenRequest>,
    ) -> Answer<v1::AccessToken> {
        let call = Call::from(request.metadata());
        answer(self.0.revoke_token(call, request.into_inner()).await)
    }
}
