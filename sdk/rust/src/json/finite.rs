//! A serializer that refuses NaN and infinity, which `serde_json` would silently write as `null`.
//! It also sorts each `HashSet`, whose random order would give a replay another fingerprint.

use std::any::type_name;
use std::collections::HashSet;

use serde::ser::{self, Error as _, Serialize, Serializer};

/// Wraps a value, a serializer or one of its compound serializers, and passes everything on to it
/// except floats that are not finite.
pub(super) struct Finite<T>(pub(super) T);

impl<T: Serialize + ?Sized> Serialize for Finite<&T> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.0.serialize(Finite(serializer))
    }
}

/// Whether `I` is a `&HashSet` with the default hasher. Serde has no sets, so only the type's name
/// can tell. With another hasher, the order can be fixed and part of a recorded fingerprint.
fn is_random_set<I: IntoIterator>() -> bool {
    let Some((start, end)) = type_name::<&HashSet<()>>().split_once("()") else { return false };
    let item = type_name::<I>().strip_prefix(start).and_then(|rest| rest.strip_suffix(end));
    item.is_some() && item == type_name::<I::Item>().strip_prefix('&')
}

/// Like [`Finite`], for a value that it owns.
struct Item<T>(T);

impl<T: Serialize> Serialize for Item<T> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        Finite(&self.0).serialize(serializer)
    }
}

/// Defines the methods of `Serializer` for values without parts.
macro_rules! scalars {
    ($($method:ident($($name:ident: $type:ty),*);)*) => {$(
        fn $method(self, $($name: $type),*) -> Result<S::Ok, S::Error> {
            self.0.$method($($name),*)
        }
    )*};
}

macro_rules! floats {
    ($($method:ident($type:ty);)*) => {$(
        fn $method(self, value: $type) -> Result<S::Ok, S::Error> {
            if !value.is_finite() {
                let remedy = "use an `Option` or a string";
                return Err(S::Error::custom(format!("JSON cannot represent {value}; {remedy}")));
            }
            self.0.$method(value)
        }
    )*};
}

/// Defines methods whose last argument is a nested value.
macro_rules! nested {
    ($($method:ident($($name:ident: $type:ty),*);)*) => {$(
        fn $method<T>(self, $($name: $type,)* value: &T) -> Result<S::Ok, S::Error>
        where
            T: Serialize + ?Sized,
        {
            self.0.$method($($name,)* &Finite(value))
        }
    )*};
}

/// Defines the methods that start a compound value, and their associated types.
macro_rules! compounds {
    ($($method:ident($($name:ident: $type:ty),*) -> $compound:ident;)*) => {$(
        type $compound = Finite<S::$compound>;

        fn $method(self, $($name: $type),*) -> Result<Self::$compound, S::Error> {
            self.0.$method($($name),*).map(Finite)
        }
    )*};
}

/// Implements the traits through which the parts of compound values are written.
macro_rules! parts {
    ($($compound:ident { $($method:ident($($name:ident: $type:ty)?)),* })*) => {$(
        impl<S: ser::$compound> ser::$compound for Finite<S> {
            type Ok = S::Ok;
            type Error = S::Error;

            $(fn $method<T>(&mut self, $($name: $type,)? value: &T) -> Result<(), S::Error>
            where
                T: Serialize + ?Sized,
            {
                self.0.$method($($name,)? &Finite(value))
            })*

            fn end(self) -> Result<S::Ok, S::Error> {
                self.0.end()
            }
        }
    )*};
}

type Name = &'static str;

impl<S: Serializer> Serializer for Finite<S> {
    type Ok = S::Ok;
    type Error = S::Error;

    fn collect_seq<I: IntoIterator<Item: Serialize>>(self, items: I) -> Result<S::Ok, S::Error> {
        if !is_random_set::<I>() {
            return self.0.collect_seq(items.into_iter().map(Item));
        }
        let mut items = Vec::from_iter(items.into_iter().map(Item));
        items.sort_by_cached_key(|item| serde_json::to_vec(item).ok());
        self.0.collect_seq(items)
    }

    floats! {
        serialize_f32(f32);
        serialize_f64(f64);
    }

    scalars! {
        serialize_bool(value: bool);
        serialize_i8(value: i8);
        serialize_i16(value: i16);
        serialize_i32(value: i32);
        serialize_i64(value: i64);
        serialize_i128(value: i128);
        serialize_u8(value: u8);
        serialize_u16(value: u16);
        serialize_u32(value: u32);
        serialize_u64(value: u64);
        serialize_u128(value: u128);
        serialize_char(value: char);
        serialize_str(value: &str);
        serialize_bytes(value: &[u8]);
        serialize_none();
        serialize_unit();
        serialize_unit_struct(name: Name);
        serialize_unit_variant(name: Name, index: u32, variant: Name);
    }

    nested! {
        serialize_some();
        serialize_newtype_struct(name: Name);
        serialize_newtype_variant(name: Name, index: u32, variant: Name);
    }

    compounds! {
        serialize_seq(len: Option<usize>) -> SerializeSeq;
        serialize_tuple(len: usize) -> SerializeTuple;
        serialize_tuple_struct(name: Name, len: usize) -> SerializeTupleStruct;
        serialize_tuple_variant(name: Name, index: u32, variant: Name, len: usize)
            -> SerializeTupleVariant;
        serialize_map(len: Option<usize>) -> SerializeMap;
        serialize_struct(name: Name, len: usize) -> SerializeStruct;
        serialize_struct_variant(name: Name, index: u32, variant: Name, len: usize)
            -> SerializeStructVariant;
    }
}

parts! {
    SerializeSeq { serialize_element() }
    SerializeTuple { serialize_element() }
    SerializeTupleStruct { serialize_field() }
    SerializeTupleVariant { serialize_field() }
    SerializeMap { serialize_key(), serialize_value() }
    SerializeStruct { serialize_field(key: Name) }
    SerializeStructVariant { serialize_field(key: Name) }
}
