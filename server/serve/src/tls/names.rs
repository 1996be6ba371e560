//! Finds the user that a client's certificate names. Upstream: `checkClientTLSCertSubject` in `auth.go`.

use std::collections::BTreeMap;
use std::mem::take;

use data_encoding::HEXLOWER_PERMISSIVE;
use x509_parser::asn1_rs::Tag;
use x509_parser::prelude::{AttributeTypeAndValue, GeneralName, X509Certificate, X509Name};

/// The attributes that a user's name can have, in the order in which Go prints them.
const KINDS: [(&str, &str); 10] = [
    ("2.5.4.5", "SERIALNUMBER"),
    ("2.5.4.3", "CN"),
    ("2.5.4.11", "OU"),
    ("2.5.4.10", "O"),
    ("2.5.4.17", "POSTALCODE"),
    ("2.5.4.9", "STREET"),
    ("2.5.4.7", "L"),
    ("2.5.4.8", "ST"),
    ("2.5.4.6", "C"),
    ("0.9.2342.19200300.100.1.25", "DC"),
];

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Attribute {
    /// Empty if a certificate has one outside [`KINDS`], so that it equals none of a user.
    kind: String,
    value: String,
}

/// A distinguished name: sets of attributes, in the order of a certificate. Its text has the reverse order.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Subject(Vec<Vec<Attribute>>);

impl Subject {
    /// `None` if a known attribute is not readable. Leaving it out could name another user.
    fn of(name: &X509Name<'_>) -> Option<Self> {
        let sets = name.iter().map(|set| {
            let attributes = set.iter().map(|it| {
                let oid = it.attr_type().to_id_string();
                let kind = KINDS.iter().find(|(id, _)| *id == oid).map_or("", |(_, kind)| kind);
                let value = if kind.is_empty() { String::new() } else { text_of(it)? };
                Some(Attribute { kind: kind.into(), value })
            });
            attributes.collect()
        });
        sets.collect::<Option<_>>().map(Self)
    }

    /// Reads the text of RFC 4514, with spaces allowed around each part.
    fn parse(text: &str) -> Option<Self> {
        let (mut sets, mut set, mut kind) = (Vec::new(), Vec::new(), None);
        // The current part, and its length without trailing spaces.
        let (mut part, mut length) = (Vec::new(), 0);
        let mut bytes = text.bytes().chain(*b",");
        while let Some(byte) = bytes.next() {
            let mut finish = || String::from_utf8(take(&mut part)[..length].into()).ok();
            match byte {
                b'=' if kind.is_none() => {
                    kind = Some(finish().filter(|it| !it.is_empty())?.to_ascii_uppercase())
                }
                b',' | b'+' => {
                    set.push(Attribute { kind: kind.take()?, value: finish()? });
                    sets.extend((byte == b',').then(|| take(&mut set)));
                }
                b'\\' => match bytes.next()? {
                    special if b" \"#+,;<=>\\".contains(&special) => part.push(special),
                    digit => part.extend(HEXLOWER_PERMISSIVE.decode(&[digit, bytes.next()?]).ok()?),
                },
                b' ' if part.is_empty() => {}
                _ => part.push(byte),
            }
            if byte != b' ' {
                length = part.len();
            }
        }
        sets.reverse();
        part.is_empty().then_some(Self(sets))
    }

    fn with_sorted_sets(mut self) -> Self {
        self.0.iter_mut().for_each(|set| set.sort());
        self
    }

    fn sorted(mut self) -> Self {
        self.0.sort();
        self
    }

    fn values(&self, kind: &str) -> Vec<&str> {
        self.0.iter().flatten().filter(|it| it.kind == kind).map(|it| &*it.value).collect()
    }

    /// Go's text, which has a fixed order and leaves out unknown attributes: with the domain
    /// components, and without.
    fn texts(&self) -> [String; 2] {
        let sets = KINDS.iter().filter(|(_, kind)| *kind != "DC").map(|(_, kind)| {
            let mut values = self.values(kind);
            if ["CN", "SERIALNUMBER"].contains(kind) {
                values = Vec::from_iter(values.pop().filter(|it| !it.is_empty()));
            }
            Vec::from_iter(values.iter().map(|it| format!("{kind}={}", escaped(it)))).join("+")
        });
        let text = Vec::from_iter(sets.filter(|it| !it.is_empty())).join(",");
        [self.values("DC").iter().fold(text.clone(), |text, it| text + ",DC=" + &escaped(it)), text]
    }
}

/// An attribute's value. As in Go, a T61String is Latin-1, and a BMPString has no surrogates.
fn text_of(attribute: &AttributeTypeAndValue<'_>) -> Option<String> {
    let bytes = attribute.as_slice();
    match attribute.attr_value().tag() {
        Tag::T61String => Some(bytes.iter().copied().map(char::from).collect()),
        Tag::BmpString => {
            let (units, []) = bytes.as_chunks() else { return None };
            let units = units.strip_suffix(&[[0; 2]]).unwrap_or(units);
            units.iter().map(|unit| char::from_u32(u16::from_be_bytes(*unit).into())).collect()
        }
        _ => attribute.as_str().ok().map(String::from),
    }
}

fn escaped(value: &str) -> String {
    let characters = value.char_indices().flat_map(|(at, it)| {
        let is_special = ",+\"\\<>;".contains(it)
            || at == 0 && " #".contains(it)
            || at + 1 == value.len() && it == ' ';
        is_special.then_some('\\').into_iter().chain([it])
    });
    characters.collect()
}

/// The positions of the users that a certificate can name.
#[derive(Default)]
pub(crate) struct Names {
    by_text: BTreeMap<String, usize>,
    by_subject: BTreeMap<Subject, usize>,
    by_sorted_subject: BTreeMap<Subject, usize>,
}

impl Names {
    pub(crate) fn add(&mut self, name: &str, position: usize) {
        self.by_text.insert(name.into(), position);
        if let Some(subject) = Subject::parse(name).map(Subject::with_sorted_sets) {
            self.by_subject.entry(subject.clone()).or_insert(position);
            self.by_sorted_subject.entry(subject.sorted()).or_insert(position);
        }
    }

    /// Tries the email addresses, the DNS names, the URIs, and then the subject.
    pub(crate) fn find(&self, certificate: &X509Certificate<'_>) -> Option<usize> {
        let extension = certificate.subject_alternative_name().ok()?;
        let named = extension.iter().flat_map(|it| &it.value.general_names).filter_map(|name| {
            let (rank, text) = match name {
                GeneralName::RFC822Name(text) => (0, text),
                GeneralName::DNSName(text) => (1, text),
                GeneralName::URI(text) => (2, text),
                _ => return None,
            };
            Some((rank, self.by_text.get(*text)?))
        });
        if let Some((_, position)) = named.min_by_key(|(rank, _)| *rank) {
            return Some(*position);
        }
        let subject = Subject::of(certificate.subject())?;
        let (texts, subject) = (subject.texts(), subject.with_sorted_sets());
        let found =
            self.by_subject.get(&subject).or_else(|| self.by_sorted_subject.get(&subject.sorted()));
        found.or_else(|| texts.iter().find_map(|text| self.by_text.get(text))).copied()
    }
}
