//! Reads the JSON of a token as Go does, so that no restriction which nats-server sees is missed.
//!
//! Keys match in any case, `null` is an absent value, and a value of the wrong type is a fault. Go
//! merges the values of a repeated key; here that is a fault too.

use std::fmt;

use jetwake_router::internals::{fold_key, repair_json};
use serde::de::{Deserialize, Deserializer, Error, MapAccess, SeqAccess, Visitor};
use serde_json::{Map, Value};

use crate::refusal::Refusal;

type Result<T> = std::result::Result<T, Refusal>;

const REPEATED: &str = "a key is repeated";

/// A JSON object.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Document(Value);

impl Document {
    pub(crate) fn parse(json: &[u8]) -> Result<Self> {
        match serde_json::from_str(&repair_json(json)) {
            Ok(Self(value)) if !value.is_object() => Err(Refusal::new("expected a JSON object")),
            parsed => parsed.map_err(|error| Refusal::new(format!("invalid JSON: {error}"))),
        }
    }

    pub(crate) const fn fields(&self) -> Fields<'_> {
        Fields(&self.0)
    }
}

/// A value of a [`Document`], usually an object. An absent field has Go's zero value.
#[derive(Clone, Copy)]
pub(crate) struct Fields<'a>(&'a Value);

impl<'a> Fields<'a> {
    pub(crate) const NONE: Self = Self(&Value::Null);

    fn matching(self, key: &str) -> impl Iterator<Item = &'a Value> {
        let entries = self.0.as_object().into_iter().flatten();
        entries.filter(move |(name, _)| fold_key(name).eq(key.chars())).map(|(_, value)| value)
    }

    pub(crate) fn has(self, key: &str) -> bool {
        self.matching(key).any(|value| !value.is_null())
    }

    /// The value of a key that matches only in this case, even if it is `null`.
    pub(crate) fn exact(self, key: &str) -> Option<Self> {
        self.0.get(key).map(Self)
    }

    /// The [exact](Self::exact) key's string, or else an empty one.
    pub(crate) fn exact_text(self, key: &str) -> &'a str {
        self.exact(key).and_then(Self::as_text).unwrap_or_default()
    }

    /// Copies an object, without the entries that `omit` selects.
    pub(crate) fn to_document(self, omit: impl Fn(&str, Fields<'_>) -> bool) -> Document {
        let mut entries = self.0.as_object().cloned().unwrap_or_default();
        entries.retain(|key, value| !omit(key, Fields(value)));
        Document(Value::Object(entries))
    }

    pub(crate) fn is_empty_object(self) -> bool {
        self.0.as_object().is_some_and(Map::is_empty)
    }

    fn get<T>(
        self,
        key: &str,
        expected: &str,
        convert: impl FnOnce(&'a Value) -> Option<T>,
    ) -> Result<Option<T>> {
        let mut values = self.matching(key);
        let value = values.next().filter(|value| !value.is_null());
        if values.next().is_some() {
            return Err(Refusal::new(format!("{key}: {REPEATED}")));
        }
        let wrong_type = || Refusal::new(format!("{key}: expected {expected}"));
        value.map(|value| convert(value).ok_or_else(wrong_type)).transpose()
    }

    /// The items of a list, of any type.
    pub(crate) fn items(self, key: &str) -> Result<Vec<Self>> {
        let items = |list: &'a Value| Some(list.as_array()?.iter().map(Self).collect());
        self.get(key, "a list", items).map(Option::unwrap_or_default)
    }

    /// The entries of an object that Go reads as a map, whose keys keep their case. `None` from `convert`
    /// is a value that is not `expected`.
    pub(crate) fn map<T>(
        self,
        key: &str,
        expected: &str,
        convert: impl Fn(Self) -> Option<T>,
    ) -> Result<Vec<(&'a str, T)>> {
        let entry = |(name, value): (&'a String, _)| Some((&**name, convert(Self(value))?));
        let entries = |map: &'a Value| map.as_object()?.iter().map(entry).collect();
        self.get(key, &format!("a map to {expected}"), entries).map(Option::unwrap_or_default)
    }

    pub(crate) fn as_text(self) -> Option<&'a str> {
        self.0.as_str()
    }

    pub(crate) fn as_texts(self) -> Option<Vec<&'a str>> {
        let text = |item: &'a Value| if item.is_null() { Some("") } else { item.as_str() };
        self.0.as_array()?.iter().map(text).collect()
    }

    pub(crate) fn is_true(self) -> bool {
        self.0.as_bool() == Some(true)
    }

    pub(crate) fn as_integer(self) -> Option<i64> {
        if self.0.is_null() { Some(0) } else { self.0.as_i64() }
    }

    pub(crate) fn as_object(self) -> Option<Self> {
        (self.0.is_object() || self.0.is_null()).then_some(self)
    }

    pub(crate) fn as_objects(self) -> Option<Vec<Self>> {
        if self.0.is_null() {
            return Some(Vec::new());
        }
        self.0.as_array()?.iter().map(|item| Self(item).as_object()).collect()
    }

    pub(crate) fn is_object(self) -> bool {
        self.0.is_object()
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
        self.get(key, "a list of strings", |list| Self(list).as_texts())
            .map(Option::unwrap_or_default)
    }

    pub(crate) fn object(self, key: &str) -> Result<Self> {
        Ok(self.get(key, "an object", Self::of)?.unwrap_or(Self::NONE))
    }

    pub(crate) fn objects(self, key: &str) -> Result<Vec<Self>> {
        self.get(key, "a list of objects", |list| Self(list).as_objects())
            .map(Option::unwrap_or_default)
    }

    fn of(value: &'a Value) -> Option<Self> {
        value.is_object().then_some(Self(value))
    }
}

impl<'de> Deserialize<'de> for Document {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> std::result::Result<Self, D::Error> {
        deserializer.deserialize_any(Unrepeated).map(Self)
    }
}

struct Unrepeated;

impl<'de> Visitor<'de> for Unrepeated {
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
            if object.insert(key, value).is_some() {
                return Err(A::Error::custom(REPEATED));
            }
        }
        Ok(object.into())
    }
}
