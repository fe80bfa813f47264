//! The gRPC `AccessService`, which creates, lists and revokes access tokens.

use std::sync::Arc;

use dtask_proto::v1;
use dtask_proto::v1::access_service_server::AccessService;
use tonic::Request;

use super::{Answer, answer, api, unary};
use crate::service::Service;

#[derive(Clone)]
pub struct AccessEdge(pub Arc<Service>);

#[tonic::async_trait]
impl AccessService for AccessEdge {
    async fn create_token(
        &self,
        request: Request<v1::CreateTokenRequest>,
    ) -> Answer<v1::CreateTokenResponse> {
        unary!(self.0, request, create_token)
    }

    async fn list_tokens(
        &self,
        request: Request<v1::ListTokensRequest>,
    ) -> Answer<v1::ListTokensResponse> {
        let api = api(&self.0, &request)?;
        answer(&api, api.tokens().await)
    }

    async fn revoke_token(
        &self,
        request: Request<v1::RevokeTokenRequest>,
    ) -> Answer<v1::AccessToken> {
        unary!(self.0, request, revoke_token)
    }
}
