//! The tower layer that authenticates and admits every gRPC request before a service sees it.

use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::Bytes;
use dtask_client::api::Reason;
use dtask_core::grant::Role;
use dtask_proto::Rpc;
use futures_util::future::BoxFuture;
use hyper::body::Body;
use hyper::header::{CONTENT_TYPE, COOKIE};
use hyper::{Request, Response, Uri, Version};
use tower::{Layer, Service};

use super::request::overloaded_status;
use super::{AdmittedRequest, Connection, RequestBody, ResponseBody};
use crate::edge::authn::Freshness;
use crate::edge::context::RequestContext;
use crate::operations::{self, Permission, RequestClass};

/// Authenticates gRPC requests and applies the limits. This layer must wrap every service.
#[derive(Clone, Copy, Debug)]
pub struct AdmissionLayer;

#[derive(Clone, Debug)]
pub struct Admission<S>(S);

impl<S> Layer<S> for AdmissionLayer {
    type Service = Admission<S>;

    fn layer(&self, services: S) -> Admission<S> {
        Admission(services)
    }
}

impl<S, A> Service<Request<tonic::body::Body>> for Admission<S>
where
    S: Service<Request<tonic::body::Body>, Response = Response<A>> + Clone + Send + 'static,
    S::Future: Send + 'static,
    A: Body<Data = Bytes> + Default + Unpin + 'static,
{
    type Response = Response<ResponseBody<A>>;
    type Error = S::Error;
    type Future = BoxFuture<'static, Result<Self::Response, S::Error>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        self.0.poll_ready(context)
    }

    fn call(&mut self, request: Request<tonic::body::Body>) -> Self::Future {
        self.admit(request, Freshness::Unchecked)
    }
}

impl<S, A> Admission<S>
where
    S: Service<Request<tonic::body::Body>, Response = Response<A>> + Clone + Send + 'static,
    S::Future: Send + 'static,
    A: Body<Data = Bytes> + Default + Unpin + 'static,
{
    fn admit(
        &mut self,
        mut request: Request<tonic::body::Body>,
        freshness: Freshness,
    ) -> BoxFuture<'static, Result<Response<ResponseBody<A>>, S::Error>> {
        let connection = request.extensions().get::<Arc<Connection>>();
        let connection = connection
            .expect("every accepted stream provides its connection as connect info")
            .clone();
        if request.version() < Version::HTTP_2 {
            // A page of another site can send HTTP/1 requests, so they all go to the fallback
            // route.
            *request.uri_mut() = Uri::from_static("/");
            request.headers_mut().remove(CONTENT_TYPE);
        }
        // Upholds P11.8: over TLS, browsers use HTTP/2 and send the web UI's cookie to every port
        // of the host, even on behalf of a page from a neighbouring host.
        request.headers_mut().remove(COOKIE);
        // Health checks, reflection and unknown paths are not RPCs of the schema.
        let other = (Permission::Role(Role::Read), RequestClass::Small);
        let (permission, kind) = Rpc::at(request.uri().path()).map_or(other, operations::admission);
        // HTTP/1 needs no credentials, because the fallback route only names the HTTP port.
        let admitted = if request.version() < Version::HTTP_2 {
            Ok(RequestContext::anonymous())
        } else {
            connection.admit(permission, &request, freshness)
        };
        if freshness == Freshness::Unchecked
            && admitted.as_ref().is_err_and(|error| error.is(Reason::NoLeader))
        {
            let mut again = self.clone();
            return Box::pin(async move {
                let freshness = connection.catch_up().await;
                std::future::poll_fn(|context| again.0.poll_ready(context)).await?;
                again.admit(request, freshness).await
            });
        }
        let call = admitted.and_then(|context| {
            let call = AdmittedRequest::new(connection.clone(), kind, context)?;
            if kind == RequestClass::Internal {
                call.activate()?;
            }
            Ok(call)
        });
        let call = match call {
            Ok(call) => call,
            Err(error) => {
                connection.count_unauthenticated();
                let call =
                    AdmittedRequest::with(connection, kind, RequestContext::anonymous(), None);
                return Box::pin(async move {
                    let response = error.into_status().into_http();
                    Ok(response.map(|body| ResponseBody::new(body, call, 0)))
                });
            }
        };
        request.extensions_mut().insert(call.clone());
        let received = |body| RequestBody::grpc(body, call.clone());
        let request = request.map(received).map(tonic::body::Body::new);
        let response = self.0.call(request);
        Box::pin(async move {
            let response = response.await?;
            let response = match call.refused().or_else(|| call.activate().err()) {
                Some(crowded) => overloaded_status(crowded).into_http(),
                None => response,
            };
            Ok(response.map(|body| ResponseBody::new(body, call, 0)))
        })
    }
}
