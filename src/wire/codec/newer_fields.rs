//! Preserves the fields of a JSON object that only newer servers know.

use alloc::boxed::Box;
use alloc::string::String;
use alloc::vec::Vec;

use serde::de::MapAccess;
use serde::ser::{Serialize, Serializer};
use serde_json::value::RawValue;

use super::extra_fields::{ExtraFields, Key};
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
        serializer.collect_map(self.0.iter().map(|(name, value)| (name, value)))
    }
}

impl ExtraFields for NewerFields {
    const ACCEPTS_ARRAYS: bool = false;

    fn read<'de, A: MapAccess<'de>>(&mut self, key: &Key, map: &mut A) -> Result<bool, A::Error> {
        let Key::Unknown(name) = key else { return Ok(false) };
        self.0.push((name.clone(), escape_like_go(map.next_value()?)));
        Ok(true)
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
                let inner = $crate::wire::codec::extra_fields::with_extra(deserializer, &mut newer);
                let value = Self::deserialize(inner)?;
                Ok(Self { newer, ..value })
            }
        }
    };
}
pub(in crate::wire) use keeps_newer_fields;
