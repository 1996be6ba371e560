//! Reads the fields of a JSON object that its released Rust type has no place for.
//!
//! Invariant: every other field reaches the type's own `Deserialize`, which still sees the unknown
//! ones.

use alloc::string::String;
use core::fmt;

use serde::de::{DeserializeSeed, Deserializer, Error, IntoDeserializer, MapAccess, Visitor};

/// The receiver of the additional fields.
pub(in crate::wire) trait ExtraFields {
    /// Whether the type's own fields may also come as an array, without names.
    const ACCEPTS_ARRAYS: bool = true;

    /// Reads the value of the field `key` if it is one of them, and returns whether it is.
    fn read<'de, A: MapAccess<'de>>(&mut self, key: &Key, map: &mut A) -> Result<bool, A::Error>;
}

/// The name of a field, by whether the type declares it. Only an unknown one allocates.
pub(in crate::wire) enum Key {
    Known(&'static str),
    Unknown(String),
}

impl Key {
    pub(in crate::wire) fn name(&self) -> &str {
        match self {
            Self::Known(name) => name,
            Self::Unknown(name) => name,
        }
    }
}

/// A deserializer of a struct that offers each field to `extra` first.
pub(in crate::wire) fn with_extra<D, X>(inner: D, extra: &mut X) -> WithExtra<'_, D, X> {
    WithExtra(inner, extra, Declared(&[]))
}

/// Wraps an object's deserializer, then its visitor, and then the map that it visits.
pub(in crate::wire) struct WithExtra<'a, T, X>(T, &'a mut X, Declared);

impl<'de, D: Deserializer<'de>, X: ExtraFields> Deserializer<'de> for WithExtra<'_, D, X> {
    type Error = D::Error;

    fn deserialize_any<V: Visitor<'de>>(self, _: V) -> Result<V::Value, D::Error> {
        Err(D::Error::custom("expected a struct type"))
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        name: &'static str,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, D::Error> {
        self.0.deserialize_struct(name, fields, WithExtra(visitor, self.1, Declared(fields)))
    }

    serde::forward_to_deserialize_any! {
        bool i8 i16 i32 i64 i128 u8 u16 u32 u64 u128 f32 f64 char str string bytes byte_buf option
        unit unit_struct newtype_struct seq tuple tuple_struct map enum identifier ignored_any
    }
}

impl<'de, V: Visitor<'de>, X: ExtraFields> Visitor<'de> for WithExtra<'_, V, X> {
    type Value = V::Value;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.expecting(f)
    }

    fn visit_map<A: MapAccess<'de>>(self, map: A) -> Result<V::Value, A::Error> {
        self.0.visit_map(WithExtra(map, self.1, self.2))
    }

    fn visit_seq<A: serde::de::SeqAccess<'de>>(self, fields: A) -> Result<V::Value, A::Error> {
        if !X::ACCEPTS_ARRAYS {
            return Err(Error::invalid_type(serde::de::Unexpected::Seq, &self));
        }
        self.0.visit_seq(fields)
    }
}

impl<'de, A: MapAccess<'de>, X: ExtraFields> MapAccess<'de> for WithExtra<'_, A, X> {
    type Error = A::Error;

    fn next_key_seed<K: DeserializeSeed<'de>>(
        &mut self,
        seed: K,
    ) -> Result<Option<K::Value>, A::Error> {
        while let Some(key) = self.0.next_key_seed(self.2)? {
            if !self.1.read(&key, &mut self.0)? {
                return seed.deserialize(key.name().into_deserializer()).map(Some);
            }
        }
        Ok(None)
    }

    fn next_value_seed<V: DeserializeSeed<'de>>(&mut self, seed: V) -> Result<V::Value, A::Error> {
        self.0.next_value_seed(seed)
    }
}

/// Reads a [`Key`], given the fields that the type declares.
#[derive(Clone, Copy)]
struct Declared(&'static [&'static str]);

impl<'de> DeserializeSeed<'de> for Declared {
    type Value = Key;

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<Key, D::Error> {
        deserializer.deserialize_identifier(self)
    }
}

impl Visitor<'_> for Declared {
    type Value = Key;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("the name of a field")
    }

    fn visit_str<E: Error>(self, name: &str) -> Result<Key, E> {
        let known = self.0.iter().copied().find(|known| *known == name);
        Ok(known.map_or_else(|| Key::Unknown(name.into()), Key::Known))
    }
}
