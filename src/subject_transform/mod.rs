//! Maps a message's subject to another, according to a stream's configuration.
//!
//! Upstream: `server/subject_transform.go` and `ValidateMapping` in `server/sublist.go`. A
//! transform has a source filter and a destination. Destination tokens may be computed from the
//! tokens that the source's `*` wildcards match: `$1`, `{{wildcard(1)}}`, `{{partition(10,1,2)}}`,
//! `{{split(1,-)}}`, `{{splitFromLeft(1,3)}}`, `{{splitFromRight(1,3)}}`, `{{sliceFromLeft(1,3)}}`,
//! `{{sliceFromRight(1,3)}}`, `{{left(1,3)}}`, `{{right(1,3)}}`, `{{random(10)}}`.
//!
//! Every replica applies the transform independently, so `random` is seeded with a number that all
//! replicas know. nats-server implements `left` and `right` but omits them from its stream
//! validation; jetwake accepts them.

mod parse;

use alloc::string::String;
use alloc::vec::Vec;

use thiserror::Error;

use crate::internal::random::Random;
use crate::subject;
use parse::Function;

/// The reason a transform is invalid. The texts match nats-server's.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum TransformError {
    /// The source is not a valid subject filter.
    #[error("invalid subject {0}")]
    Source(String),
    /// The destination is not a valid subject or contains a `*`, or only one of source and
    /// destination ends with `>`.
    #[error("invalid subject")]
    Subject,
    /// A destination token contains whitespace.
    #[error("invalid mapping destination: invalid transform")]
    Space,
    /// A destination token is invalid.
    #[error("invalid mapping destination: {}", describe(*.kind, .token))]
    Token {
        /// The token, followed by the wildcard index if that is out of range.
        token: String,
        /// The cause.
        kind: TokenError,
    },
}

fn describe(kind: TokenError, token: &str) -> String {
    match kind {
        _ if token.is_empty() => alloc::format!("{kind}"),
        // nats-server has these functions only in the mappings of accounts.
        TokenError::UnknownFunction if token.contains("account-hash") => {
            alloc::format!("function is not available in this context in {token}")
        }
        _ => alloc::format!("{kind} in {token}"),
    }
}

/// The reason a destination token is invalid.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum TokenError {
    /// The token is empty or follows a `>`.
    #[error("invalid transform")]
    Invalid,
    /// There is no such function.
    #[error("unknown function")]
    UnknownFunction,
    /// The source has fewer `*` wildcards than the index.
    #[error("wildcard index out of range")]
    IndexOutOfRange,
    /// Too few arguments.
    #[error("not enough arguments passed to the function")]
    NotEnoughArguments,
    /// Too many arguments.
    #[error("too many arguments passed to the function")]
    TooManyArguments,
    /// An argument is not a valid number, or a delimiter contains a space.
    #[error("function argument is invalid or in the wrong format")]
    InvalidArgument,
}

/// A transformed subject that is longer than 65,535 bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[error("the transformed subject is longer than {MAX_SUBJECT_LEN} bytes")]
pub struct TooLong;

/// Maximum length in bytes of a message's subject.
const MAX_SUBJECT_LEN: usize = u16::MAX as usize;

/// A validated subject transform.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Transform {
    source: String,
    /// The destination, token by token.
    pieces: Vec<Piece>,
    /// If the source ends with `>`, the position of the first token that it matches. The subject's
    /// tokens from there on are appended.
    rest: Option<usize>,
}

/// One token of a destination.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Piece {
    Text(String),
    /// A function of the subject's tokens, which it refers to by position.
    Function(Function),
}

impl Transform {
    /// Creates the transform from `source` to `destination`. An empty source matches all subjects.
    /// Returns `None` if `destination` is empty.
    ///
    /// # Errors
    /// [`TransformError`] if the source or destination is invalid.
    pub fn new(source: &str, destination: &str) -> Result<Option<Self>, TransformError> {
        if !source.is_empty() && !subject::is_valid_filter(source.as_bytes()) {
            return Err(TransformError::Source(source.into()));
        }
        if destination.is_empty() {
            return Ok(None);
        }
        parse::check_tokens(destination)?;
        let source = if source.is_empty() { ">" } else { source };
        let tokens: Vec<&str> = source.split('.').collect();
        let rest = tokens.last() == Some(&">");
        let follows = destination.split('.').next_back() == Some(">");
        if rest != follows || destination.split('.').any(|token| token == "*") {
            return Err(TransformError::Subject);
        }
        let wildcards: Vec<usize> =
            (0..tokens.len()).filter(|position| tokens.get(*position) == Some(&"*")).collect();
        let literal = wildcards.is_empty() && !rest;
        let pieces = destination.split('.').filter(|token| *token != ">");
        let pieces = pieces.map(|token| piece(token, &wildcards, literal));
        let pieces = pieces.collect::<Result<_, _>>()?;
        let rest = rest.then(|| tokens.len() - 1);
        Ok(Some(Self { source: source.into(), pieces, rest }))
    }

    /// Whether the destination uses `random`.
    pub fn is_random(&self) -> bool {
        self.pieces.iter().any(|piece| matches!(piece, Piece::Function(Function::Random { .. })))
    }

    /// Returns the transformed subject, or `None` if the transform does not apply. `number` seeds
    /// `random`.
    ///
    /// # Errors
    /// [`TooLong`] if the result is too long for a message's subject.
    pub fn apply(&self, subject: &[u8], number: u64) -> Result<Option<Vec<u8>>, TooLong> {
        let everything = self.source == ">" && self.pieces.is_empty();
        if everything || !subject::matches(self.source.as_bytes(), subject) {
            return Ok(None);
        }
        let tokens: Vec<&[u8]> = subject.split(|byte| *byte == b'.').collect();
        let mut out = Vec::with_capacity(subject.len().saturating_mul(2));
        for piece in &self.pieces {
            match piece {
                Piece::Text(text) => out.extend_from_slice(text.as_bytes()),
                Piece::Function(function) => function.write(&tokens, subject, number, &mut out),
            }
            if out.len() > MAX_SUBJECT_LEN {
                return Err(TooLong);
            }
            out.push(b'.');
        }
        let rest = self.rest.and_then(|position| tokens.get(position..)).unwrap_or_default();
        for token in rest {
            out.extend_from_slice(token);
            out.push(b'.');
        }
        // Remove the trailing dot.
        out.pop();
        if out.len() > MAX_SUBJECT_LEN { Err(TooLong) } else { Ok(Some(out)) }
    }
}

/// Parses a destination token. `wildcards` holds the positions of the source's `*` tokens.
fn piece(token: &str, wildcards: &[usize], literal: bool) -> Result<Piece, TransformError> {
    let Some(mut function) = parse::function(token)? else {
        return Ok(Piece::Text(token.into()));
    };
    let out_of_range =
        |token: String| TransformError::Token { token, kind: TokenError::IndexOutOfRange };
    let needs_no_wildcard = match &mut function {
        Function::Random { .. } => true,
        Function::Partition { tokens, .. } => {
            if literal {
                // A literal source has no wildcards to select from.
                tokens.clear();
            }
            true
        }
        _ => false,
    };
    if literal && !needs_no_wildcard {
        return Err(out_of_range(token.into()));
    }
    for index in function.indexes() {
        *index = match usize::try_from(*index) {
            Ok(found) if found > wildcards.len() => {
                return Err(out_of_range(alloc::format!("{token}: [{index}]")));
            }
            // As in nats-server, an index below 1 selects the subject's first token.
            found => {
                let found = found.ok().and_then(|found| found.checked_sub(1));
                let position = found.and_then(|found| wildcards.get(found)).copied();
                i64::try_from(position.unwrap_or(0)).unwrap_or(0)
            }
        };
    }
    Ok(Piece::Function(function))
}

impl Function {
    /// Applies the function to a subject's tokens and appends the result.
    fn write(&self, tokens: &[&[u8]], subject: &[u8], number: u64, out: &mut Vec<u8>) {
        let token = |position: &i64| {
            let position = usize::try_from(*position).ok();
            position.and_then(|position| tokens.get(position)).copied().unwrap_or_default()
        };
        match self {
            Self::Wildcard(position) => out.extend_from_slice(token(position)),
            Self::Partition { buckets, tokens } => {
                let mut hash = Fnv32a::default();
                match tokens.is_empty() {
                    true => hash.write(subject),
                    false => tokens.iter().for_each(|position| hash.write(token(position))),
                }
                // As in nats-server, a negative bucket count wraps to a large one.
                write_number(hash.0.checked_rem(*buckets as u32).unwrap_or(0), out);
            }
            Self::Random { below } => {
                let drawn = (Random::new(number).bits() >> 33) as u32;
                write_number(drawn.checked_rem(below.unsigned_abs()).unwrap_or(0), out);
            }
            Self::Split { token: position, delimiter } => split(token(position), delimiter, out),
            Self::Cut { cut, token: position, size } => {
                let token = token(position);
                match usize::try_from(*size).ok().filter(|size| (1..token.len()).contains(size)) {
                    Some(size) => cut.write(token, size, out),
                    None => out.extend_from_slice(token),
                }
            }
        }
    }
}

impl parse::Cut {
    /// `size` is at least one, and less than the token's length.
    fn write(self, token: &[u8], size: usize, out: &mut Vec<u8>) {
        let (start, end) = (size, token.len() - size);
        match self {
            Self::Left => out.extend_from_slice(&token[..start]),
            Self::Right => out.extend_from_slice(&token[end..]),
            Self::SplitFromLeft => join([&token[..start], &token[start..]], out),
            Self::SplitFromRight => join([&token[..end], &token[end..]], out),
            Self::SliceFromLeft => join(token.chunks(size), out),
            Self::SliceFromRight => {
                let (first, others) = token.split_at(token.len() % size);
                join(
                    [first]
                        .into_iter()
                        .filter(|first| !first.is_empty())
                        .chain(others.chunks(size)),
                    out,
                );
            }
        }
    }
}

fn join<'a>(parts: impl IntoIterator<Item = &'a [u8]>, out: &mut Vec<u8>) {
    for (position, part) in parts.into_iter().enumerate() {
        if position > 0 {
            out.push(b'.');
        }
        out.extend_from_slice(part);
    }
}

/// Appends the parts between a token's delimiters as separate tokens, omitting empty parts.
fn split(token: &[u8], delimiter: &str, out: &mut Vec<u8>) {
    let parts = between(token, delimiter.as_bytes());
    for (position, part) in parts.iter().enumerate() {
        out.extend_from_slice(part);
        let more = parts.get(position + 1).is_some_and(|next| !next.is_empty());
        if more && !(position == 0 && part.is_empty()) {
            out.push(b'.');
        }
    }
}

/// Splits `text` at `delimiter`, or into characters if the delimiter is empty. Upstream:
/// `strings.Split`.
fn between<'a>(text: &'a [u8], delimiter: &[u8]) -> Vec<&'a [u8]> {
    let (mut parts, mut rest) = (Vec::new(), text);
    if delimiter.is_empty() {
        while let Some(first) = rest.utf8_chunks().next() {
            let length = first.valid().chars().next().map_or(1, char::len_utf8);
            let (part, others) = rest.split_at(length);
            parts.push(part);
            rest = others;
        }
        return parts;
    }
    while let Some(at) = rest.windows(delimiter.len()).position(|found| found == delimiter) {
        parts.push(&rest[..at]);
        rest = &rest[at + delimiter.len()..];
    }
    parts.push(rest);
    parts
}

fn write_number(number: u32, out: &mut Vec<u8>) {
    out.extend_from_slice(alloc::format!("{number}").as_bytes());
}

/// The 32-bit FNV-1a hash, which nats-server uses for partitioning.
struct Fnv32a(u32);

impl Default for Fnv32a {
    fn default() -> Self {
        Self(0x811c_9dc5)
    }
}

impl Fnv32a {
    fn write(&mut self, bytes: &[u8]) {
        for byte in bytes {
            self.0 = (self.0 ^ u32::from(*byte)).wrapping_mul(0x0100_0193);
        }
    }
}

#[cfg(test)]
mod tests;
