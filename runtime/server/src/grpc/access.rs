//! The gRPC `AccessService`, which creates, lists and revokes access tokens.

use std::sync::Arc;

use dtask_proto::v1;
use dtask_proto::v1::access_service_server::AccessService;
use tonic::Request;

use super::{GrpcResult, api, respond, unary};
use crate::service::Service;

#[derive(Clone)]
pub struct AccessGrpc(pub Arc<Service>);

#[tonic::async_trait]
impl AccessService for AccessGrpc {
    async fn create_token(
        &self,
        request: Request<v1::CreateTokenRequest>,
    ) -> GrpcResult<v1::CreateTokenResponse> {
        unary!(self.0, request, create_token)
    }

    async fn list_tokens(
        &self,
        request: Request<v1::ListTokensRequest>,
    ) -> GrpcResult<v1::ListTokensResponse> {
        let api = api(&self.0, &request)?;
        respond(&api, api.tokens().await)
    }

    async fn revoke_token(
        &self,
        request: Request<v1::RevokeTokenRequest>,
    ) -> GrpcResult<v1::AccessToken> {
        unary!(self.0, request, revoke_token)
    }
}
