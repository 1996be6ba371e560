//! Reads the JSON of a token as Go does, so that no restriction which nats-server sees is missed.
//!
//! Keys match in any case, `null` is an absent value, and a value of the wrong type is a fault. Go
//! merges the values of a repeated key; here that is a fault too.

use std::fmt;

use serde::de::{Deserialize, Deserializer, Error, MapAccess, SeqAccess, Visitor};
use serde_json::{Map, Value};

use crate::refusal::Refusal;

type Result<T> = std::result::Result<T, Refusal>;

/// A JSON value whose keys are in lower case.
pub(crate) struct Document(Value);

impl Document {
    pub(crate) fn parse(json: &[u8]) -> Result<Self> {
        match serde_json::from_str(&String::from_utf8_lossy(json)) {
            Ok(Self(value)) if !value.is_object() => Err(Refusal::new("expected a JSON object")),
            parsed => parsed.map_err(|error| Refusal::new(format!("invalid JSON: {error}"))),
        }
    }

    pub(crate) const fn fields(&self) -> Fields<'_> {
        Fields(&self.0)
    }
}

/// An object of a [`Document`]. An absent field has Go's zero value.
#[derive(Clone, Copy)]
pub(crate) struct Fields<'a>(&'a Value);

impl<'a> Fields<'a> {
    pub(crate) fn has(self, key: &str) -> bool {
        !self.0[key].is_null()
    }

    fn get<T>(
        self,
        key: &str,
        expected: &str,
        convert: impl FnOnce(&'a Value) -> Option<T>,
    ) -> Result<Option<T>> {
        let wrong_type = || Refusal::new(format!("{key}: expected {expected}"));
        self.has(key).then(|| convert(&self.0[key]).ok_or_else(wrong_type)).transpose()
    }

    pub(crate) fn text(self, key: &str) -> Result<&'a str> {
        self.get(key, "a string", Value::as_str).map(Option::unwrap_or_default)
    }

    pub(crate) fn integer(self, key: &str) -> Result<i64> {
        self.get(key, "an integer", Value::as_i64).map(Option::unwrap_or_default)
    }

    pub(crate) fn boolean(self, key: &str) -> Result<bool> {
        self.get(key, "true or false", Value::as_bool).map(Option::unwrap_or_default)
    }

    pub(crate) fn texts(self, key: &str) -> Result<Vec<&'a str>> {
        let text = |item: &'a Value| if item.is_null() { Some("") } else { item.as_str() };
        let texts = |list: &'a Value| list.as_array()?.iter().map(text).collect();
        self.get(key, "a list of strings", texts).map(Option::unwrap_or_default)
    }

    pub(crate) fn object(self, key: &str) -> Result<Self> {
        Ok(self.get(key, "an object", Self::of)?.unwrap_or(Self(&Value::Null)))
    }

    pub(crate) fn objects(self, key: &str) -> Result<Vec<Self>> {
        let objects = |list: &'a Value| list.as_array()?.iter().map(Self::of).collect();
        self.get(key, "a list of objects", objects).map(Option::unwrap_or_default)
    }

    fn of(value: &'a Value) -> Option<Self> {
        value.is_object().then_some(Self(value))
    }
}

/// Go also equates the long s and the Kelvin sign with letters of ASCII.
fn fold(key: &str) -> String {
    key.to_ascii_lowercase().replace('\u{17f}', "s").replace('\u{212a}', "k")
}

impl<'de> Deserialize<'de> for Document {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> std::result::Result<Self, D::Error> {
        deserializer.deserialize_any(Folding).map(Self)
    }
}

struct Folding;

impl<'de> Visitor<'de> for Folding {
    type Value = Value;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("JSON")
    }

    fn visit_unit<E>(self) -> std::result::Result<Value, E> {
        Ok(Value::Null)
    }

    fn visit_bool<E>(self, value: bool) -> std::result::Result<Value, E> {
        Ok(value.into())
    }

    fn visit_i64<E>(self, value: i64) -> std::result::Result<Value, E> {
        Ok(value.into())
    }

    fn visit_u64<E>(self, value: u64) -> std::result::Result<Value, E> {
        Ok(value.into())
    }

    fn visit_f64<E>(self, value: f64) -> std::result::Result<Value, E> {
        Ok(value.into())
    }

    fn visit_str<E>(self, value: &str) -> std::result::Result<Value, E> {
        Ok(value.into())
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> std::result::Result<Value, A::Error> {
        let mut list = Vec::new();
        while let Some(Document(item)) = items.next_element()? {
            list.push(item);
        }
        Ok(list.into())
    }

    fn visit_map<A: MapAccess<'de>>(self, mut entries: A) -> std::result::Result<Value, A::Error> {
        let mut object = Map::new();
        while let Some((key, Document(value))) = entries.next_entry::<String, _>()? {
            if object.insert(fold(&key), value).is_some() {
                return Err(A::Error::custom("a key is repeated"));
            }
        }
        Ok(object.into())
    }
}
