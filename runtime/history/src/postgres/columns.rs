//! Converts timestamps, numbers and text to and from PostgreSQL's types.

use std::borrow::Cow;

use dtask_core::time::Timestamp;
use sqlx::encode::IsNull;
use sqlx::error::BoxDynError;
use sqlx::postgres::types::Oid;
use sqlx::postgres::{
    PgArgumentBuffer, PgArguments, PgHasArrayType, PgRow, PgTypeInfo, PgValueFormat, PgValueRef,
};
use sqlx::{
    Arguments as _, Decode, Encode, Error, Postgres, Result, Row as _, Type, TypeInfo as _,
    ValueRef as _,
};

use crate::columns::Columns;
use crate::sql::SqlValue;

/// PostgreSQL counts microseconds from 2000-01-01, and DTask from 1970-01-01.
const EPOCH_MICROS: i64 = 946_684_800_000_000;
/// 4714-11-24 BC, the earliest timestamp that PostgreSQL supports.
const FIRST_MICROS: i64 = -211_813_488_000_000_000;
/// The fixed ids of two built-in types. sqlx would look up a type's name with a query, which
/// discards the unnamed statement that it is about to execute.
const TIMESTAMPTZ: Oid = Oid(1184);
const TIMESTAMPTZ_ARRAY: Oid = Oid(1185);

/// A timestamp as `timestamptz`. Times before 4714 BC are clamped to PostgreSQL's minimum. No
/// `Timestamp` exceeds its maximum.
#[derive(Clone, Copy, Debug)]
pub(super) struct PgTimestamp(pub(super) Timestamp);

impl PgTimestamp {
    pub(super) fn to_binary(self) -> [u8; 8] {
        self.0.as_micros().saturating_sub(EPOCH_MICROS).max(FIRST_MICROS).to_be_bytes()
    }
}

impl Type<Postgres> for PgTimestamp {
    fn type_info() -> PgTypeInfo {
        PgTypeInfo::with_oid(TIMESTAMPTZ)
    }

    fn compatible(ty: &PgTypeInfo) -> bool {
        ty.name().eq_ignore_ascii_case("timestamptz")
    }
}

impl PgHasArrayType for PgTimestamp {
    fn array_type_info() -> PgTypeInfo {
        PgTypeInfo::with_oid(TIMESTAMPTZ_ARRAY)
    }
}

impl Encode<'_, Postgres> for PgTimestamp {
    fn encode_by_ref(&self, buffer: &mut PgArgumentBuffer) -> Result<IsNull, BoxDynError> {
        buffer.extend_from_slice(&self.to_binary());
        Ok(IsNull::No)
    }
}

impl Decode<'_, Postgres> for PgTimestamp {
    fn decode(value: PgValueRef<'_>) -> Result<Self, BoxDynError> {
        match value.format() {
            PgValueFormat::Binary => {
                let bytes = value.as_bytes()?;
                let micros = i64::from_be_bytes(bytes.try_into()?);
                Ok(Self(Timestamp::from_micros(micros.saturating_add(EPOCH_MICROS))))
            }
            PgValueFormat::Text => {
                Err("expected a timestamp in binary format, but received text".into())
            }
        }
    }
}

/// Replaces NUL, which a handler can output but PostgreSQL's text cannot hold, with U+FFFD.
pub(super) fn storable(text: Cow<'_, str>) -> Cow<'_, str> {
    if text.contains('\0') { text.replace('\0', "\u{fffd}").into() } else { text }
}

impl Columns for PgRow {
    fn text(&self, column: &str) -> Result<Option<&str>> {
        self.try_get(column)
    }

    fn number(&self, column: &str) -> Result<Option<i64>> {
        let value = self.try_get_raw(column)?;
        if value.is_null() {
            return Ok(None);
        }
        match value.type_info().name() {
            "INT8" => self.try_get(column),
            "INT4" => self.try_get::<i32, _>(column).map(|number| Some(number.into())),
            "INT2" => self.try_get::<i16, _>(column).map(|number| Some(number.into())),
            other => Err(Error::Decode(
                format!("column {column} has the unexpected type {other}").into(),
            )),
        }
    }

    fn flag(&self, column: &str) -> Result<bool> {
        self.try_get(column)
    }

    fn bytes(&self, column: &str) -> Result<Vec<u8>> {
        self.try_get(column)
    }

    fn time(&self, column: &str) -> Result<Option<Timestamp>> {
        let timestamp: Option<PgTimestamp> = self.try_get(column)?;
        Ok(timestamp.map(|timestamp| timestamp.0))
    }
}

pub(super) fn arguments(values: Vec<SqlValue>) -> Result<PgArguments> {
    let mut arguments = PgArguments::default();
    for value in values {
        match value {
            SqlValue::Text(text) => arguments.add(storable((&*text).into())),
            SqlValue::Number(number) => arguments.add(number),
            SqlValue::Time(at) => arguments.add(PgTimestamp(at)),
        }
        .map_err(Error::Encode)?;
    }
    Ok(arguments)
}

pub(super) fn sqlstate(error: &Error) -> Option<Cow<'_, str>> {
    error.as_database_error()?.code()
}
