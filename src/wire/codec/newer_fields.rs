//! Preserves the fields of a JSON object that only newer servers know.

use alloc::borrow::ToOwned;
use alloc::boxed::Box;
use alloc::string::String;
use alloc::vec::Vec;
use core::fmt;

use serde::de::{DeserializeSeed, Deserializer, Error, IntoDeserializer, MapAccess, Visitor};
use serde::ser::{Serialize, SerializeMap, Serializer};
use serde_json::value::RawValue;

use super::go_json::escape_like_go;

/// The unknown fields of an object, in their original order. They are re-encoded after all known
/// fields, because nats-server's structs add new fields at the end.
#[derive(Clone, Debug, Default)]
pub struct NewerFields(Vec<(String, Box<RawValue>)>);

impl NewerFields {
    /// Iterates over the field names and their JSON values.
    pub fn iter(&self) -> impl Iterator<Item = (&str, &str)> {
        self.0.iter().map(|(name, value)| (name.as_str(), value.get()))
    }

    /// Adds or replaces a field.
    pub(crate) fn set(&mut self, name: &str, value: &impl Serialize) {
        *self = self.without(name);
        self.0.extend(serde_json::value::to_raw_value(value).map(|value| (name.into(), value)));
    }

    /// A copy without the fields called `name`, ignoring case as Go does.
    pub(in crate::wire) fn without(&self, name: &str) -> Self {
        let others = self.0.iter().filter(|(other, _)| !other.eq_ignore_ascii_case(name));
        Self(others.cloned().collect())
    }
}

impl PartialEq for NewerFields {
    fn eq(&self, other: &Self) -> bool {
        self.iter().eq(other.iter())
    }
}

impl Eq for NewerFields {}

/// For fields with `#[serde(flatten, skip_deserializing)]`.
impl Serialize for NewerFields {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut map = serializer.serialize_map(Some(self.0.len()))?;
        for (name, value) in &self.0 {
            map.serialize_entry(name, value)?;
        }
        map.end()
    }
}

/// An object deserializer that passes known fields to the type and collects the others.
pub(in crate::wire) struct NewerFieldsDeserializer<'a, D> {
    inner: D,
    newer: &'a mut NewerFields,
}

impl<'a, D> NewerFieldsDeserializer<'a, D> {
    /// Wraps `inner`, collecting unknown fields in `newer`.
    pub(in crate::wire) const fn new(inner: D, newer: &'a mut NewerFields) -> Self {
        Self { inner, newer }
    }
}

impl<'de, D: Deserializer<'de>> Deserializer<'de> for NewerFieldsDeserializer<'_, D> {
    type Error = D::Error;

    fn deserialize_any<V: Visitor<'de>>(self, _: V) -> Result<V::Value, D::Error> {
        Err(D::Error::custom("expected a struct type"))
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        name: &'static str,
        known: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, D::Error> {
        let Self { inner, newer } = self;
        inner.deserialize_struct(name, known, Object { known, newer, inner: visitor })
    }

    serde::forward_to_deserialize_any! {
        bool i8 i16 i32 i64 i128 u8 u16 u32 u64 u128 f32 f64 char str string bytes byte_buf option
        unit unit_struct newtype_struct seq tuple tuple_struct map enum identifier ignored_any
    }
}

/// Wraps an object's visitor, and then the map that it visits.
struct Object<'a, T> {
    known: &'static [&'static str],
    newer: &'a mut NewerFields,
    inner: T,
}

impl<'de, V: Visitor<'de>> Visitor<'de> for Object<'_, V> {
    type Value = V::Value;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.inner.expecting(f)
    }

    fn visit_map<A: MapAccess<'de>>(self, map: A) -> Result<V::Value, A::Error> {
        let Self { known, newer, inner: visitor } = self;
        visitor.visit_map(Object { known, newer, inner: map })
    }
}

impl<'de, A: MapAccess<'de>> MapAccess<'de> for Object<'_, A> {
    type Error = A::Error;

    fn next_key_seed<K: DeserializeSeed<'de>>(
        &mut self,
        seed: K,
    ) -> Result<Option<K::Value>, A::Error> {
        while let Some(name) = self.inner.next_key_seed(Name(self.known))? {
            match name {
                Ok(known) => return seed.deserialize(known.into_deserializer()).map(Some),
                Err(newer) => {
                    let value: Box<RawValue> = self.inner.next_value()?;
                    self.newer.0.push((newer, escape_like_go(value)));
                }
            }
        }
        Ok(None)
    }

    fn next_value_seed<V: DeserializeSeed<'de>>(&mut self, seed: V) -> Result<V::Value, A::Error> {
        self.inner.next_value_seed(seed)
    }
}

/// Reads a field name: `Ok` if it is in this list, `Err` otherwise. Allocates only for unknown
/// names.
struct Name(&'static [&'static str]);

impl<'de> DeserializeSeed<'de> for Name {
    type Value = Result<&'static str, String>;

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<Self::Value, D::Error> {
        deserializer.deserialize_identifier(self)
    }
}

impl Visitor<'_> for Name {
    type Value = Result<&'static str, String>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("the name of a field")
    }

    fn visit_str<E: Error>(self, name: &str) -> Result<Self::Value, E> {
        let known = self.0.iter().find(|known| **known == name);
        Ok(known.copied().ok_or_else(|| name.to_owned()))
    }
}

/// Implements `Serialize` and `Deserialize` for a type that preserves unknown fields in its field
/// `newer`.
///
/// The type must derive both with `#[serde(remote = "Self")]`, and declare `newer` last with
/// `#[serde(flatten, skip_deserializing)]`.
macro_rules! keeps_newer_fields {
    ($type:ident $(<$part:ident>)?) => {
        impl $(<$part: serde::Serialize>)? serde::Serialize for $type $(<$part>)? {
            fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                Self::serialize(self, serializer)
            }
        }

        impl<'de $(, $part: serde::Deserialize<'de>)?> serde::Deserialize<'de>
            for $type $(<$part>)?
        {
            fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
                let mut newer = $crate::wire::NewerFields::default();
                let inner = $crate::wire::codec::newer_fields::NewerFieldsDeserializer::new(
                    deserializer,
                    &mut newer,
                );
                let value = Self::deserialize(inner)?;
                Ok(Self { newer, ..value })
            }
        }
    };
}
pub(in crate::wire) use keeps_newer_fields;
