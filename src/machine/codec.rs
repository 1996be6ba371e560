//! Encodes the outputs of state machines, for snapshots and for other servers.
//!
//! The format is a sequence of [`Token`]s in postcard. Unlike postcard alone, it describes itself, which
//! untagged enums, skipped fields and JSON values need. Unlike JSON or CBOR, it tells `Some(None)` from
//! `None`.

use alloc::vec::Vec;

use serde::de::value::{Error, MapAccessDeserializer};
use serde::de::{self, DeserializeOwned, DeserializeSeed, Error as _, IntoDeserializer, Visitor};
use serde::{Deserialize, Serialize, ser};

use super::MachineError;
use crate::internal::binary;

type Result<T, E = Error> = core::result::Result<T, E>;

/// Maximum nesting of a decoded value, which bounds the stack.
const MAX_DEPTH: usize = 256;

/// Carries the outputs of a state machine to servers that have no replica of it.
#[derive(Debug)]
pub struct OutputCodec<O> {
    encode: fn(&O) -> Result<Vec<u8>>,
    decode: fn(&[u8]) -> Result<O>,
}

impl<O> OutputCodec<O> {
    /// The codec for any type that serde handles, with up to 256 levels of nesting.
    pub const fn serde() -> Self
    where
        O: Serialize + DeserializeOwned,
    {
        Self { encode, decode }
    }

    /// Encodes an output.
    ///
    /// # Errors
    /// Those of the type's `Serialize`.
    pub fn encode(&self, output: &O) -> Result<Vec<u8>, MachineError> {
        (self.encode)(output).map_err(|error| alloc::format!("{error}").into())
    }

    /// Decodes an output.
    ///
    /// # Errors
    /// If the bytes are not a value of the type.
    pub fn decode(&self, bytes: &[u8]) -> Result<O, MachineError> {
        (self.decode)(bytes).map_err(|error| alloc::format!("{error}").into())
    }
}

pub(super) fn encode<O: Serialize>(value: &O) -> Result<Vec<u8>> {
    let mut writer = Writer(Vec::new());
    value.serialize(&mut writer).map(|()| writer.0)
}

pub(super) fn decode<O: DeserializeOwned>(bytes: &[u8]) -> Result<O> {
    O::deserialize(&mut Reader { rest: bytes, depth: 0 })
}

/// A struct is a map by field name. A variant is its name, or a map from its name to its contents.
#[derive(PartialEq, Serialize, Deserialize)]
enum Token<'a> {
    Unit,
    Bool(bool),
    U64(u64),
    I64(i64),
    U128(u128),
    I128(i128),
    F32(f32),
    F64(f64),
    Char(char),
    Str(&'a str),
    Bytes(&'a [u8]),
    None,
    Some,
    Newtype,
    Seq,
    Map,
    /// Ends a sequence or a map.
    End,
}

struct Writer(Vec<u8>);

impl Writer {
    fn put(&mut self, tokens: &[Token<'_>]) -> Result<&mut Self> {
        for token in tokens {
            self.0 = postcard::serialize_with_flavor(token, core::mem::take(&mut self.0))
                .map_err(Error::custom)?;
        }
        Ok(self)
    }
}

/// Implements methods of `Serializer` that only write tokens.
macro_rules! write_tokens {
    ($result:ty, $finish:expr; $($method:ident($($name:tt: $type:ty),*) => $tokens:expr;)*) => {$(
        fn $method(self, $($name: $type),*) -> Result<$result> {
            self.put(&$tokens).map($finish)
        }
    )*};
}

impl ser::Serializer for &mut Writer {
    type Ok = ();
    type Error = Error;
    type SerializeSeq = Self;
    type SerializeTuple = Self;
    type SerializeTupleStruct = Self;
    type SerializeTupleVariant = Self;
    type SerializeMap = Self;
    type SerializeStruct = Self;
    type SerializeStructVariant = Self;

    write_tokens! { (), drop;
        serialize_bool(it: bool) => [Token::Bool(it)];
        serialize_u8(it: u8) => [Token::U64(it.into())];
        serialize_u16(it: u16) => [Token::U64(it.into())];
        serialize_u32(it: u32) => [Token::U64(it.into())];
        serialize_u64(it: u64) => [Token::U64(it)];
        serialize_u128(it: u128) => [Token::U128(it)];
        serialize_i8(it: i8) => [Token::I64(it.into())];
        serialize_i16(it: i16) => [Token::I64(it.into())];
        serialize_i32(it: i32) => [Token::I64(it.into())];
        serialize_i64(it: i64) => [Token::I64(it)];
        serialize_i128(it: i128) => [Token::I128(it)];
        serialize_f32(it: f32) => [Token::F32(it)];
        serialize_f64(it: f64) => [Token::F64(it)];
        serialize_char(it: char) => [Token::Char(it)];
        serialize_str(it: &str) => [Token::Str(it)];
        serialize_bytes(it: &[u8]) => [Token::Bytes(it)];
        serialize_none() => [Token::None];
        serialize_unit() => [Token::Unit];
        serialize_unit_struct(_: &str) => [Token::Unit];
        serialize_unit_variant(_: &str, _: u32, name: &str) => [Token::Str(name)];
    }

    write_tokens! { Self, core::convert::identity;
        serialize_seq(_: Option<usize>) => [Token::Seq];
        serialize_tuple(_: usize) => [Token::Seq];
        serialize_tuple_struct(_: &str, _: usize) => [Token::Seq];
        serialize_map(_: Option<usize>) => [Token::Map];
        serialize_struct(_: &str, _: usize) => [Token::Map];
        serialize_tuple_variant(_: &str, _: u32, name: &str, _: usize)
            => [Token::Map, Token::Str(name), Token::Seq];
        serialize_struct_variant(_: &str, _: u32, name: &str, _: usize)
            => [Token::Map, Token::Str(name), Token::Map];
    }

    fn serialize_some<T: Serialize + ?Sized>(self, value: &T) -> Result<()> {
        value.serialize(self.put(&[Token::Some])?)
    }

    fn serialize_newtype_struct<T: Serialize + ?Sized>(self, _: &str, value: &T) -> Result<()> {
        value.serialize(self.put(&[Token::Newtype])?)
    }

    fn serialize_newtype_variant<T: Serialize + ?Sized>(
        self,
        _: &str,
        _: u32,
        name: &str,
        value: &T,
    ) -> Result<()> {
        self.collect_map([(name, value)])
    }
}

/// Implements the traits for the elements of compound values, each of which closes so many levels.
macro_rules! write_elements {
    ($($trait:ident, $levels:literal: $($method:ident($($key:ident)?)),*;)*) => {$(
        impl ser::$trait for &mut Writer {
            type Ok = ();
            type Error = Error;

            $(fn $method<T: Serialize + ?Sized>(&mut self, $($key: &str,)? value: &T) -> Result<()> {
                value.serialize(self.put(&[$(Token::Str($key))?])?)
            })*

            fn end(self) -> Result<()> {
                self.put(&[const { Token::End }; $levels]).map(drop)
            }
        }
    )*};
}

write_elements! {
    SerializeSeq, 1: serialize_element();
    SerializeTuple, 1: serialize_element();
    SerializeTupleStruct, 1: serialize_field();
    SerializeTupleVariant, 2: serialize_field();
    SerializeMap, 1: serialize_key(), serialize_value();
    SerializeStruct, 1: serialize_field(key);
    SerializeStructVariant, 2: serialize_field(key);
}

struct Reader<'a> {
    rest: &'a [u8],
    depth: usize,
}

impl<'a> Reader<'a> {
    fn peek(&self) -> Result<(Token<'a>, &'a [u8])> {
        postcard::take_from_bytes(self.rest).map_err(|why| Error::custom(binary::describe(&why)))
    }

    /// Passes the next token to `read`, which takes the value's contents.
    fn value<T>(&mut self, read: impl FnOnce(&mut Self, Token<'a>) -> Result<T>) -> Result<T> {
        let (token, rest) = self.peek()?;
        (self.rest, self.depth) = (rest, self.depth + 1);
        if self.depth > MAX_DEPTH {
            return Err(Error::custom("the value is nested too deeply"));
        }
        let has_end = matches!(token, Token::Seq | Token::Map);
        let value = read(self, token)?;
        self.depth -= 1;
        if has_end {
            let (Token::End, rest) = self.peek()? else {
                return Err(Error::custom("the value has too many elements"));
            };
            self.rest = rest;
        }
        Ok(value)
    }
}

impl<'a> de::Deserializer<'a> for &mut Reader<'a> {
    type Error = Error;

    fn deserialize_any<V: Visitor<'a>>(self, visitor: V) -> Result<V::Value> {
        self.value(|reader, token| match token {
            Token::Unit => visitor.visit_unit(),
            Token::Bool(it) => visitor.visit_bool(it),
            Token::U64(it) => visitor.visit_u64(it),
            Token::I64(it) => visitor.visit_i64(it),
            Token::U128(it) => visitor.visit_u128(it),
            Token::I128(it) => visitor.visit_i128(it),
            Token::F32(it) => visitor.visit_f32(it),
            Token::F64(it) => visitor.visit_f64(it),
            Token::Char(it) => visitor.visit_char(it),
            Token::Str(it) => visitor.visit_borrowed_str(it),
            Token::Bytes(it) => visitor.visit_borrowed_bytes(it),
            Token::None => visitor.visit_none(),
            Token::Some => visitor.visit_some(reader),
            Token::Newtype => visitor.visit_newtype_struct(reader),
            Token::Seq => visitor.visit_seq(reader),
            Token::Map => visitor.visit_map(reader),
            Token::End => Err(Error::custom("a value is missing")),
        })
    }

    fn deserialize_option<V: Visitor<'a>>(self, visitor: V) -> Result<V::Value> {
        let (Token::None | Token::Some | Token::Unit, _) = self.peek()? else {
            // A type that was written for JSON may omit `Some`. This counts as a level too.
            let mut inner = Reader { rest: self.rest, depth: self.depth + 1 };
            if inner.depth > MAX_DEPTH {
                return inner.deserialize_any(visitor);
            }
            return visitor.visit_some(&mut inner).inspect(|_| self.rest = inner.rest);
        };
        self.deserialize_any(visitor)
    }

    fn deserialize_enum<V: Visitor<'a>>(self, _: &str, _: &[&str], visitor: V) -> Result<V::Value> {
        self.value(|reader, token| match token {
            Token::Str(name) => visitor.visit_enum(name.into_deserializer()),
            Token::Map => visitor.visit_enum(MapAccessDeserializer::new(reader)),
            _ => Err(Error::custom("expected a variant")),
        })
    }

    serde::forward_to_deserialize_any! {
        <W: Visitor<'a>>
        bool i8 i16 i32 i64 i128 u8 u16 u32 u64 u128 f32 f64 char str string bytes byte_buf unit
        unit_struct newtype_struct seq tuple tuple_struct map struct identifier ignored_any
    }
}

impl<'a> de::SeqAccess<'a> for Reader<'a> {
    type Error = Error;

    fn next_element_seed<S: DeserializeSeed<'a>>(&mut self, seed: S) -> Result<Option<S::Value>> {
        (self.peek()?.0 != Token::End).then(|| seed.deserialize(self)).transpose()
    }
}

impl<'a> de::MapAccess<'a> for Reader<'a> {
    type Error = Error;

    fn next_key_seed<S: DeserializeSeed<'a>>(&mut self, seed: S) -> Result<Option<S::Value>> {
        de::SeqAccess::next_element_seed(self, seed)
    }

    fn next_value_seed<S: DeserializeSeed<'a>>(&mut self, seed: S) -> Result<S::Value> {
        seed.deserialize(self)
    }
}
