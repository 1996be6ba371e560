//! Implements [`Arbitrary`](arbitrary::Arbitrary) for events, commands and wire types.
//!
//! The implementations are not derived, because [`Bytes`] has none and because uniform numbers would
//! almost never name a group, an id or a limit. Numbers here are often small or at an edge, lists are
//! short, and text often needs escaping.

mod through_serde;
mod wire;

use alloc::borrow::Cow;
use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::vec::Vec;

use arbitrary::{Result, Unstructured};
use bytes::Bytes;

use crate::ids::{BASE62, ByteCount, GroupId, Index, PeerId, Sequence, Term};

/// Maximum elements of a list or map.
const MAX_ELEMENTS: usize = 3;

/// Like `Arbitrary`, which this crate cannot implement for foreign types.
trait Generate: Sized {
    fn generate(u: &mut Unstructured<'_>) -> Result<Self>;
}

fn any<T: Generate>(u: &mut Unstructured<'_>) -> Result<T> {
    T::generate(u)
}

/// Implements `Generate` for each type, by an expression that reads from the given input.
macro_rules! generate {
    ($u:ident; $($type:ty => $value:expr;)*) => {$(
        impl $crate::generate::Generate for $type {
            fn generate($u: &mut arbitrary::Unstructured<'_>) -> arbitrary::Result<Self> {
                Ok($value)
            }
        }
    )*};
}

/// Like `generate`, and also implements `Arbitrary`.
macro_rules! public {
    ($u:ident; $($type:ty => $value:expr;)*) => {$(
        generate!($u; $type => $value;);

        impl<'a> arbitrary::Arbitrary<'a> for $type {
            fn arbitrary(u: &mut arbitrary::Unstructured<'a>) -> arbitrary::Result<Self> {
                $crate::generate::any(u)
            }
        }
    )*};
}

use {generate, public};

fn number(u: &mut Unstructured<'_>) -> Result<u64> {
    const EDGES: [u64; 6] = [127, 128, u32::MAX as u64, i64::MAX as u64, 1 << 63, u64::MAX];
    Ok(match u.arbitrary::<u8>()? {
        byte @ 0..128 => u64::from(byte / 16),
        byte @ 128..176 => EDGES[usize::from(byte) % EDGES.len()],
        _ => u.arbitrary()?,
    })
}

/// Short text, so that input is left for the fields after it.
fn text(u: &mut Unstructured<'_>) -> Result<String> {
    const KNOWN: [&str; 8] = [
        "",
        "a",
        "b",
        "a.b",
        "a.*.>",
        "<>&\u{2028}\u{2029}",
        "\0\u{1f}\u{7f}\"\\",
        "\u{ffff}\u{10ffff}",
    ];
    if let Some(known) = KNOWN.get(usize::from(u.arbitrary::<u8>()? % 16)) {
        return Ok((*known).into());
    }
    let length = u.int_in_range(0..=12)?.min(u.len());
    Ok(String::from_utf8_lossy(u.bytes(length)?).into_owned())
}

/// Text half of the time, as subjects are; otherwise any part of the remaining input.
fn bytes(u: &mut Unstructured<'_>) -> Result<Bytes> {
    if !u.arbitrary()? {
        return text(u).map(Bytes::from);
    }
    let length = u.arbitrary_len::<u8>()?;
    u.bytes(length).map(Bytes::copy_from_slice)
}

/// The id of a server named `n1` to `n4`, or any other that can be text in JSON.
fn peer(u: &mut Unstructured<'_>) -> Result<PeerId> {
    if let Some(name) = ["n1", "n2", "n3", "n4"].get(usize::from(u.arbitrary::<u8>()? % 8)) {
        return Ok(PeerId::from_name(name));
    }
    let id = u.arbitrary::<[u8; 8]>()?.map(|byte| BASE62[usize::from(byte) % BASE62.len()]);
    PeerId::from_wire(id).ok_or(arbitrary::Error::IncorrectFormat)
}

fn list<T: Generate, L: FromIterator<T>>(u: &mut Unstructured<'_>) -> Result<L> {
    (0..u.int_in_range(0..=MAX_ELEMENTS)?).map(|_| any(u)).collect()
}

// The casts truncate on purpose: they turn the edges of 64 bits into those of the smaller type.
generate! { u;
    bool => u.arbitrary()?;
    u8 => u.arbitrary()?;
    u16 => number(u)? as u16;
    u32 => number(u)? as u32;
    u64 => number(u)?;
    i32 => number(u)? as i32;
    i64 => number(u)? as i64;
    [u8; 8] => u.arbitrary()?;
    String => text(u)?;
    Cow<'static, str> => text(u)?.into();
    Bytes => bytes(u)?;
}

public! { u;
    ByteCount => Self::new(any(u)?);
    GroupId => Self(any(u)?);
    Index => Self::new(any(u)?);
    PeerId => peer(u)?;
    Sequence => Self::new(any(u)?);
    Term => Self::new(any(u)?);
}

impl<T: Generate> Generate for Option<T> {
    fn generate(u: &mut Unstructured<'_>) -> Result<Self> {
        if any(u)? { any(u).map(Some) } else { Ok(None) }
    }
}

impl<T: Generate> Generate for Box<T> {
    fn generate(u: &mut Unstructured<'_>) -> Result<Self> {
        any(u).map(Self::new)
    }
}

impl<T: Generate> Generate for Vec<T> {
    fn generate(u: &mut Unstructured<'_>) -> Result<Self> {
        list(u)
    }
}

impl<A: Generate, B: Generate> Generate for (A, B) {
    fn generate(u: &mut Unstructured<'_>) -> Result<Self> {
        Ok((any(u)?, any(u)?))
    }
}

impl<K: Generate + Ord, V: Generate> Generate for BTreeMap<K, V> {
    fn generate(u: &mut Unstructured<'_>) -> Result<Self> {
        list::<(K, V), _>(u)
    }
}
