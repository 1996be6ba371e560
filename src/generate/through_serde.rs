//! Generates events and commands through their `Deserialize` implementations, which cover every
//! variant and field without a list to maintain.

use alloc::string::String;
use core::fmt;

use arbitrary::{Arbitrary, Unstructured};
use bytes::Bytes;
use serde::de::{
    self, DeserializeOwned, DeserializeSeed, Deserializer, EnumAccess, IntoDeserializer, MapAccess,
    SeqAccess, VariantAccess, Visitor,
};

use super::{Generate, MAX_ELEMENTS, any};
use crate::command::{self, Answer, Command};
use crate::event::{self, Event, Request};
use crate::ids::PeerId;

type Result<T> = core::result::Result<T, Invalid>;

/// Generates a value. Fails only if the type validates a field, as a group's name does.
pub(super) fn deserialized<T: DeserializeOwned>(u: &mut Unstructured<'_>) -> arbitrary::Result<T> {
    T::deserialize(Source(u)).map_err(|Invalid| arbitrary::Error::IncorrectFormat)
}

macro_rules! through_serde {
    ($($type:ty),* $(,)?) => {$(
        impl<'a> Arbitrary<'a> for $type {
            // Only a crate that uses the type compiles its generator.
            #[inline]
            fn arbitrary(u: &mut Unstructured<'a>) -> arbitrary::Result<Self> {
                deserialized(u)
            }
        }
    )*};
}

through_serde! {
    Event, Request, event::ClientEvent, event::ClientMessage, event::ConsumerAction, event::Failure,
    event::Opened, event::Query, event::StateMachineEvent, event::StoreMark,
    Command, Answer, command::ClientCommand, command::LogChange, command::Message, command::Report,
    command::RequestError, command::StoreChange, command::Success,
}

/// The input does not make a valid value.
#[derive(Debug, thiserror::Error)]
#[error("the input does not make a valid value")]
struct Invalid;

impl de::Error for Invalid {
    fn custom<T: fmt::Display>(_: T) -> Self {
        Self
    }
}

/// A data format in which every input is well formed.
struct Source<'a, 'input>(&'a mut Unstructured<'input>);

/// The elements of a sequence or map, and the number that is left.
struct Elements<'a, 'input>(&'a mut Unstructured<'input>, usize);

/// The variant of an enum, by its name.
struct Variant<'a, 'input>(&'a mut Unstructured<'input>, &'static str);

impl<'a, 'input> Source<'a, 'input> {
    fn next<T: Generate>(&mut self) -> Result<T> {
        any(self.0).map_err(|_| Invalid)
    }

    fn list(self) -> Result<Elements<'a, 'input>> {
        let length = self.0.int_in_range(0..=MAX_ELEMENTS).map_err(|_| Invalid)?;
        Ok(Elements(self.0, length))
    }
}

macro_rules! scalars {
    ($($method:ident => $visit:ident($type:ty),)*) => {$(
        fn $method<V: Visitor<'de>>(mut self, visitor: V) -> Result<V::Value> {
            visitor.$visit(self.next::<$type>()?.into())
        }
    )*};
}

impl<'de> Deserializer<'de> for Source<'_, '_> {
    type Error = Invalid;

    scalars! {
        deserialize_bool => visit_bool(bool),
        deserialize_u8 => visit_u8(u8),
        deserialize_u16 => visit_u16(u16),
        deserialize_u32 => visit_u32(u32),
        deserialize_u64 => visit_u64(u64),
        deserialize_i32 => visit_i32(i32),
        deserialize_i64 => visit_i64(i64),
        deserialize_str => visit_string(String),
        deserialize_string => visit_string(String),
        deserialize_bytes => visit_byte_buf(Bytes),
        deserialize_byte_buf => visit_byte_buf(Bytes),
    }

    serde::forward_to_deserialize_any! {
        i8 i16 f32 f64 char unit unit_struct identifier ignored_any
    }

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        visitor.visit_unit()
    }

    fn deserialize_option<V: Visitor<'de>>(mut self, visitor: V) -> Result<V::Value> {
        if self.next()? { visitor.visit_some(self) } else { visitor.visit_none() }
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        visitor: V,
    ) -> Result<V::Value> {
        visitor.visit_newtype_struct(self)
    }

    fn deserialize_seq<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        visitor.visit_seq(self.list()?)
    }

    fn deserialize_map<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        visitor.visit_map(self.list()?)
    }

    fn deserialize_tuple<V: Visitor<'de>>(mut self, length: usize, visitor: V) -> Result<V::Value> {
        // The only arrays of this length are peer ids, and a random one would never be a member.
        if length == size_of::<PeerId>() {
            let id = *self.next::<PeerId>()?.as_bytes();
            return visitor.visit_seq(de::value::SeqDeserializer::new(id.into_iter()));
        }
        visitor.visit_seq(Elements(self.0, length))
    }

    fn deserialize_tuple_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        length: usize,
        visitor: V,
    ) -> Result<V::Value> {
        visitor.visit_seq(Elements(self.0, length))
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value> {
        visitor.visit_seq(Elements(self.0, fields.len()))
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        _: &'static str,
        variants: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value> {
        let name = self.0.choose(variants).map_err(|_| Invalid)?;
        visitor.visit_enum(Variant(self.0, name))
    }

    fn is_human_readable(&self) -> bool {
        false
    }
}

impl<'de> SeqAccess<'de> for Elements<'_, '_> {
    type Error = Invalid;

    fn next_element_seed<T: DeserializeSeed<'de>>(&mut self, seed: T) -> Result<Option<T::Value>> {
        let Some(left) = self.1.checked_sub(1) else { return Ok(None) };
        self.1 = left;
        seed.deserialize(Source(self.0)).map(Some)
    }
}

impl<'de> MapAccess<'de> for Elements<'_, '_> {
    type Error = Invalid;

    fn next_key_seed<K: DeserializeSeed<'de>>(&mut self, seed: K) -> Result<Option<K::Value>> {
        self.next_element_seed(seed)
    }

    fn next_value_seed<V: DeserializeSeed<'de>>(&mut self, seed: V) -> Result<V::Value> {
        seed.deserialize(Source(self.0))
    }
}

impl<'de, 'a, 'input> EnumAccess<'de> for Variant<'a, 'input> {
    type Error = Invalid;
    type Variant = Source<'a, 'input>;

    fn variant_seed<V: DeserializeSeed<'de>>(self, seed: V) -> Result<(V::Value, Self::Variant)> {
        let variant = seed.deserialize(IntoDeserializer::<Invalid>::into_deserializer(self.1))?;
        Ok((variant, Source(self.0)))
    }
}

impl<'de> VariantAccess<'de> for Source<'_, '_> {
    type Error = Invalid;

    fn unit_variant(self) -> Result<()> {
        Ok(())
    }

    fn newtype_variant_seed<T: DeserializeSeed<'de>>(self, seed: T) -> Result<T::Value> {
        seed.deserialize(self)
    }

    fn tuple_variant<V: Visitor<'de>>(self, length: usize, visitor: V) -> Result<V::Value> {
        visitor.visit_seq(Elements(self.0, length))
    }

    fn struct_variant<V: Visitor<'de>>(
        self,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value> {
        visitor.visit_seq(Elements(self.0, fields.len()))
    }
}
