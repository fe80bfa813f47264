//! Parses a request that changes a queue's concurrency, rate and per-key limits.

use dtask_client::api::ApiError;
use dtask_core::limits::BURST_MAX;
use dtask_core::spec::Rate;
use dtask_core::state::{LimitsPatch, Patch};
use dtask_proto::v1;

use super::spec::invalid_fields;

/// Validates the request. A limit that it neither sets nor resets stays unchanged.
pub fn parse_limits(request: &v1::LimitQueueRequest) -> Result<LimitsPatch, ApiError> {
    let mut new = LimitsPatch::default();
    for field in &request.reset {
        match &**field {
            "concurrency" => new.concurrency = Patch::Clear,
            "rate" => new.rate = Patch::Clear,
            "per_key" => new.per_key = Patch::Clear,
            "key_rate" => new.key_rate = Patch::Clear,
            "burst" => new.burst = Patch::Clear,
            "ordered" => new.ordered = Some(false),
            other => {
                let detail = format!("{other:?} is not a queue limit");
                let hint = "use concurrency, rate, per_key, key_rate, burst or ordered";
                return Err(ApiError::invalid("reset", detail, hint));
            }
        }
    }
    if let Some(max) = request.concurrency {
        if max == 0 {
            let hint = "to stop a queue from starting runs, pause it";
            return Err(ApiError::invalid("concurrency", "must be at least 1", hint));
        }
        new.concurrency = Patch::Set(max);
    }
    if let Some(max) = request.per_key {
        if max == 0 {
            return Err(ApiError::invalid(
                "per_key",
                "must be at least 1",
                "use 1 or more, or remove the limit",
            ));
        }
        new.per_key = Patch::Set(max);
    }
    if let Some(burst) = request.burst {
        if !(1..=BURST_MAX).contains(&burst) {
            let detail = format!("{burst} is outside the range of 1 to {BURST_MAX}");
            return Err(ApiError::invalid("burst", detail, "use 1 to space all starts evenly"));
        }
        new.burst = Patch::Set(burst);
    }
    let parse = |field, text| Rate::parse(field, text).map_err(|error| invalid_fields(&[error]));
    if let Some(rate) = &request.rate {
        new.rate = Patch::Set(parse("rate", rate)?);
    }
    if let Some(rate) = &request.key_rate {
        new.key_rate = Patch::Set(parse("key_rate", rate)?);
    }
    new.ordered = request.ordered.or(new.ordered);
    Ok(new)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn omitted_limit_is_unchanged() {
        let request = v1::LimitQueueRequest {
            rate: Some("5/s".into()),
            reset: vec!["concurrency".into()],
            ..Default::default()
        };
        let rate = Patch::Set(Rate { starts: 5, period_ms: 1_000 });
        assert_eq!(
            parse_limits(&request),
            Ok(LimitsPatch { concurrency: Patch::Clear, rate, ..LimitsPatch::default() })
        );
        let nothing = v1::LimitQueueRequest::default();
        assert_eq!(parse_limits(&nothing), Ok(LimitsPatch::default()));
    }

    #[test]
    fn invalid_limit_names_its_field() {
        let request =
            |rate: &str| v1::LimitQueueRequest { rate: Some(rate.into()), ..Default::default() };
        let field = |error: ApiError| error.0.errors[0].field.clone();
        assert_eq!(parse_limits(&request("fast")).map_err(field), Err("rate".to_owned()));
        let key_rate = v1::LimitQueueRequest { key_rate: Some("0/s".into()), ..Default::default() };
        assert_eq!(parse_limits(&key_rate).map_err(field), Err("key_rate".to_owned()));
        for burst in [Some(0), Some(BURST_MAX + 1)] {
            let request = v1::LimitQueueRequest { burst, ..Default::default() };
            assert_eq!(parse_limits(&request).map_err(field), Err("burst".to_owned()));
        }
        let reset = vec!["priority".into()];
        let request = v1::LimitQueueRequest { reset, ..Default::default() };
        assert_eq!(parse_limits(&request).map_err(field), Err("reset".to_owned()));
    }
}
