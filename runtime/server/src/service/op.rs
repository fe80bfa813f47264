//! A type for each unary row of the table in `operations`. [`Api::call`] runs it for either front
//! end: it qualifies the request's names, calls the handler and, if the row says so, forwards.

use dtask_client::api::ApiError;
use dtask_client::net::Channel;
use dtask_core::limits::MESSAGE_BYTES_MAX;
use dtask_proto::newer_fields::NewerField;
use dtask_proto::v1;
use futures_util::future::BoxFuture;
use tonic::{Response, Status};

use super::idempotency::ID_MAX;
use super::{Api, Localize};
use crate::operations::operations;

/// An API operation with one request and one response.
pub(crate) trait Operation: 'static {
    type Request: Send;
    type Response: Localize + Send;

    fn serve(
        api: &Api,
        request: Self::Request,
    ) -> impl Future<Output = Result<Self::Response, ApiError>> + Send;
}

/// Decides which error a lost connection gives.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ForwardKind {
    /// The request can safely be retried.
    Read,
    /// The request may have been applied, so its outcome is unknown.
    Write,
}

/// An operation that a node can send to the leader.
pub(super) trait Forwarded: Operation {
    const KIND: ForwardKind;

    /// The newest field in the request that an older leader would ignore.
    fn newer_field(request: &Self::Request) -> Option<NewerField>;

    fn send(to: Channel, request: tonic::Request<Self::Request>) -> LeaderCall<Self>;
}

pub(super) type LeaderCall<O> =
    BoxFuture<'static, Result<Response<<O as Operation>::Response>, Status>>;

impl Api {
    /// Runs an operation. The names in its response are qualified; see [`Self::localize`].
    pub(crate) fn call<O: Operation>(
        &self,
        request: O::Request,
    ) -> impl Future<Output = Result<O::Response, ApiError>> + Send {
        O::serve(self, request)
    }
}

macro_rules! operation_types {
    ($(service $service:ident $client:tt {$(
        $name:ident: $method:ident($request:ident) -> $response:ident,
        $needs:ident $(($role:ident))?, $class:ident,
        qualify $fields:tt, forward $forward:ident => $handler:ident;
    )*} $(streams $streams:tt)?)*) => {$($(
        pub(crate) struct $name;

        impl Operation for $name {
            type Request = v1::$request;
            type Response = v1::$response;

            fn serve(
                api: &Api,
                #[allow(unused_mut, reason = "not every request has names")]
                mut request: Self::Request,
            ) -> impl Future<Output = Result<Self::Response, ApiError>> + Send {
                qualify!(api, request, $fields);
                handle!($forward, api, $handler, request)
            }
        }

        forwarded!($forward, $name, ($needs, $request), $client, $method);
    )*)*};
}

macro_rules! qualify {
    ($api:ident, $request:ident, manual) => {};
    ($api:ident, $request:ident, [$($field:ident),*]) => {
        $(qualify!($api, $request, field $field);)*
    };
    ($api:ident, $request:ident, field id) => { $api.qualify_id(&mut $request.id) };
    ($api:ident, $request:ident, field task_id) => { $api.qualify_id(&mut $request.task_id) };
    ($api:ident, $request:ident, field request_id) => {
        $api.qualify_request_id(&mut $request.request_id, ID_MAX)
    };
    ($api:ident, $request:ident, field $name:ident) => { $api.qualify(&mut [&mut $request.$name]) };
}

macro_rules! handle {
    (Auto, $api:ident, $handler:ident, $request:ident) => {
        async move {
            let here = $api.$handler(&$request).await;
            $api.or_forward::<Self>(here, $request).await
        }
    };
    ($forward:ident, $api:ident, $handler:ident, $request:ident) => {
        $api.$handler($request)
    };
}

macro_rules! newer_field {
    // The requests between nodes are not a part of the client API, and have no JSON form.
    ((Node, $message:ident), $request:ident) => {{
        let _ = $request;
        None
    }};
    (($needs:ident, $message:ident), $request:ident) => {
        NewerField::newest_in(stringify!($message), $request)
    };
}

macro_rules! forwarded {
    (Never, $($rest:tt)*) => {};
    (Auto, $($rest:tt)*) => { forwarded!(Write, $($rest)*); };
    ($kind:ident, $name:ident, $checked:tt, ($module:ident::$client:ident), $method:ident) => {
        impl Forwarded for $name {
            const KIND: ForwardKind = ForwardKind::$kind;

            fn newer_field(request: &Self::Request) -> Option<NewerField> {
                newer_field!($checked, request)
            }

            fn send(to: Channel, request: tonic::Request<Self::Request>) -> LeaderCall<Self> {
                let mut client = v1::$module::$client::new(to)
                    .max_decoding_message_size(MESSAGE_BYTES_MAX)
                    .max_encoding_message_size(MESSAGE_BYTES_MAX);
                Box::pin(async move { client.$method(request).await })
            }
        }
    };
}

operations!(operation_types);
