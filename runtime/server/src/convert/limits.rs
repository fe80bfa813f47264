//! Parses a request that changes a queue's concurrency, rate and per-key limits.

use dtask_client::api::Fault;
use dtask_core::spec::Rate;
use dtask_core::state::{Becomes, NewLimits};
use dtask_proto::v1;

use super::spec::wrong_fields;

/// Validates the request. A limit that it neither sets nor resets stays unchanged.
pub fn limits(asked: &v1::LimitQueueRequest) -> Result<NewLimits, Fault> {
    let mut new = NewLimits::default();
    for field in &asked.reset {
        match &**field {
            "concurrency" => new.concurrency = Becomes::Lifted,
            "rate" => new.rate = Becomes::Lifted,
            "per_key" => new.per_key = Becomes::Lifted,
            other => {
                let detail = format!("{other:?} is not a queue limit");
                return Err(Fault::invalid("reset", detail, "use concurrency, rate or per_key"));
            }
        }
    }
    if let Some(most) = asked.concurrency {
        if most == 0 {
            let remedy = "to stop a queue from starting runs, pause it";
            return Err(Fault::invalid("concurrency", "must be at least 1", remedy));
        }
        new.concurrency = Becomes::Is(most);
    }
    if let Some(most) = asked.per_key {
        if most == 0 {
            return Err(Fault::invalid(
                "per_key",
                "must be at least 1",
                "use 1 or more, or remove the limit",
            ));
        }
        new.per_key = Becomes::Is(most);
    }
    if let Some(rate) = &asked.rate {
        new.rate = Becomes::Is(Rate::parse("rate", rate).map_err(|wrong| wrong_fields(&[wrong]))?);
    }
    Ok(new)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn omitted_limit_is_unchanged() {
        let asked = v1::LimitQueueRequest {
            rate: Some("5/s".into()),
            reset: vec!["concurrency".into()],
            ..Default::default()
        };
        let rate = Becomes::Is(Rate { starts: 5, period_ms: 1_000 });
        assert_eq!(
            limits(&asked),
            Ok(NewLimits { concurrency: Becomes::Lifted, rate, per_key: Becomes::Same })
        );
        let nothing = v1::LimitQueueRequest::default();
        assert_eq!(limits(&nothing), Ok(NewLimits::default()));
    }

    #[test]
    fn invalid_limit_names_its_field() {
        let asked =
            |rate: &str| v1::LimitQueueRequest { rate: Some(rate.into()), ..Default::default() };
        let field = |wrong: Fault| wrong.0.errors[0].field.clone();
        assert_eq!(limits(&asked("fast")).map_err(field), Err("rate".to_owned()));
        let reset = vec!["priority".into()];
        let asked = v1::LimitQueueRequest { reset, ..Default::default() };
        assert_eq!(limits(&asked).map_err(field), Err("reset".to_owned()));
    }
}
