//! Converts enums, durations and other plain values between the API and `dtask_core`.

use dtask_core::spec::calendars::OnClosed;
use dtask_core::spec::{Backoff, DstFold, DstGap, FieldError, Misfire, OnFailure, Overlap};
use dtask_proto::v1;

/// An enum of `dtask_core` that has the same variants in the API.
pub(super) trait Choice: Sized {
    type Api: TryFrom<i32>;

    /// `None` if the value is unspecified.
    fn from_api(value: Self::Api) -> Option<Self>;
    fn to_api(self) -> i32;
}

macro_rules! choices {
    ($($own:ident = $api:ident: $($variant:ident)+;)+) => {$(
        impl Choice for $own {
            type Api = v1::$api;

            fn from_api(value: v1::$api) -> Option<Self> {
                match value {
                    v1::$api::Unspecified => None,
                    $(v1::$api::$variant => Some(Self::$variant),)+
                }
            }

            fn to_api(self) -> i32 {
                match self {
                    $(Self::$variant => v1::$api::$variant.into(),)+
                }
            }
        }
    )+};
}

choices! {
    Backoff = Backoff: Fixed Exponential;
    DstFold = DstFold: Auto First Second Both;
    DstGap = DstGap: Auto Skip Next;
    Misfire = Misfire: Skip FireOnce FireAll;
    OnClosed = OnClosed: Skip Next Previous;
    OnFailure = OnUpstreamFailure: Skip Run Fail Only;
    Overlap = Overlap: Allow Skip BufferOne BufferLatest BufferAll CancelRunning TerminateRunning;
}

/// The value of a plain field (see `proto/task_fields.txt`) in `dtask_core`.
pub(super) trait Plain<Api> {
    fn for_api(self) -> Api;
}

impl<T> Plain<T> for T {
    fn for_api(self) -> T {
        self
    }
}

impl Plain<Option<i64>> for Option<u64> {
    fn for_api(self) -> Option<i64> {
        self.map(millis)
    }
}

/// Decodes a protobuf enum field. Returns `None` if it is unspecified or unrecognized, and adds an
/// error to `unknown` in the second case.
pub(super) fn choice<T: Choice>(
    field: &str,
    number: i32,
    unknown: &mut Vec<FieldError>,
) -> Option<T> {
    decode_enum(field, number, unknown).and_then(T::from_api)
}

/// Like [`choice`], but returns the API's value, which may be the unspecified one.
pub(super) fn decode_enum<Api: TryFrom<i32>>(
    field: &str,
    number: i32,
    unknown: &mut Vec<FieldError>,
) -> Option<Api> {
    match Api::try_from(number) {
        Ok(value) => Some(value),
        Err(_) => {
            let detail = format!("this node does not recognize the value {number}");
            unknown.push(FieldError::invalid(
                field,
                detail,
                "upgrade the node, or omit this field",
            ));
            None
        }
    }
}

/// Converts milliseconds to the API's signed type. Validated durations are far below its maximum.
pub(super) fn millis(ms: u64) -> i64 {
    i64::try_from(ms).unwrap_or(i64::MAX)
}
