//! Reads the blocks of a configuration. A key that no code takes is a fault. The reading goes on after a
//! fault, so that one run lists them all.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use jetwake_net::internals::text::{number, printable};

use super::syntax::{Key, Kind, Value};
use crate::config::notes::{Note, OR_NATS_DEFAULTS};
use crate::error::ServeError;

type Result<T> = std::result::Result<T, ServeError>;

const UNSUPPORTED: &str = "`jetwake serve` does not support this key";
/// The most edits by which an unknown key may differ from the one that its error suggests.
const MAX_TYPOS: usize = 2;

/// The keys that keep someone out, by their kinds.
const GUARDS: [&str; 11] = [
    "user username token nkey",
    "password pass token nkey",
    "permissions permission default_permissions default_permission deny_imports deny_exports",
    "allowed_connection_types allowed_origins same_origin",
    "cert_file certs certificates",
    "verify verify_and_map",
    "pinned_certs",
    "min_version cipher_suites curve_preferences",
    "key ek encryption_key tpm",
    "limits",
    "auth_callout auth_hook",
];

/// What all settings of a file share.
pub(super) struct Reading {
    pub(super) nats_defaults: bool,
    pub(super) notes: RefCell<Vec<Note>>,
    faults: RefCell<Vec<ServeError>>,
}

impl Reading {
    pub(super) fn new(nats_defaults: bool) -> Self {
        Self { nats_defaults, notes: RefCell::default(), faults: RefCell::default() }
    }

    /// Runs a step, and records its fault, unless that may only follow from one within the step.
    pub(super) fn attempt<T>(&self, step: impl FnOnce() -> Result<T>) -> Option<T> {
        let before = self.faults.borrow().len();
        let fault = match step() {
            Ok(value) => return Some(value),
            Err(fault) => fault,
        };
        if self.faults.borrow().len() == before {
            self.faults.borrow_mut().push(fault);
        }
        None
    }

    /// Fails with all faults so far.
    pub(super) fn verdict(&self) -> Result<()> {
        let mut faults = self.faults.take();
        match faults.len() {
            0 | 1 => faults.pop().map_or(Ok(()), Err),
            _ => Err(ServeError::Several(faults)),
        }
    }
}

/// A value, with the path of its key for errors. Errors do not quote values, which may be secrets.
#[derive(Clone)]
pub(super) struct Setting<'a> {
    pub(super) name: String,
    pub(super) value: &'a Value,
    pub(super) reading: &'a Reading,
}

/// The entries of a block that have not been taken yet.
pub(super) struct Block<'a> {
    prefix: String,
    entries: Vec<&'a (Key, Value)>,
    /// The keys that the code has asked for, each followed by a space.
    known: String,
    reading: &'a Reading,
}

impl<'a> Setting<'a> {
    pub(super) fn error(&self, why: impl std::fmt::Display) -> ServeError {
        self.value.error(format!("{}: {why}", self.name))
    }

    fn refuse_as_unsupported(&self, similar: Option<&str>) {
        let hint = similar.map(|key| format!(": did you mean `{key}`?")).unwrap_or_default();
        self.reading.faults.borrow_mut().push(self.error(format!("{UNSUPPORTED}{hint}")));
    }

    /// Accepts the setting with a warning in the log.
    pub(super) fn warn(&self, why: impl std::fmt::Display) {
        self.reading.notes.borrow_mut().push(Note::Warning(self.error(why).to_string()));
    }

    /// Accepts a setting that only tunes nats-server, with a line in the log.
    pub(super) fn ignore(&self) {
        let text = self.error("has no effect in jetwake").to_string();
        self.reading.notes.borrow_mut().push(Note::Info(text));
    }

    /// Records where the setting is, for an error that only the whole configuration shows.
    pub(super) fn note(&self, places: &mut BTreeMap<String, String>, key: impl ToString) -> &Self {
        places
            .insert(key.to_string(), format!("{}: {}", self.value.place(), printable(&self.name)));
        self
    }

    pub(super) const fn is_block(&self) -> bool {
        matches!(self.value.kind, Kind::Block(_))
    }

    pub(super) fn block(&self) -> Result<Block<'a>> {
        let Kind::Block(entries) = &self.value.kind else {
            return Err(self.error("expected a block in braces"));
        };
        let prefix = if self.name.is_empty() { String::new() } else { format!("{}.", self.name) };
        Ok(Block {
            prefix,
            entries: entries.iter().collect(),
            known: String::new(),
            reading: self.reading,
        })
    }

    /// The items of a list. Any other value is a list of one.
    pub(super) fn items(&self) -> Vec<Self> {
        let Kind::List(items) = &self.value.kind else { return vec![self.clone()] };
        items.iter().map(|value| Self { value, ..self.clone() }).collect()
    }

    pub(super) fn text(&self) -> Result<String> {
        let Kind::Text(text) = &self.value.kind else { return Err(self.error("expected text")) };
        Ok(text.to_string())
    }

    pub(super) fn boolean(&self) -> Result<bool> {
        match &*self.text()?.to_lowercase() {
            "true" | "on" | "yes" | "enabled" | "enable" => Ok(true),
            "false" | "off" | "no" | "disabled" | "disable" => Ok(false),
            _ => Err(self.error("expected true or false")),
        }
    }

    /// A whole number, or `None` for a negative one. `1K` is 1,000; `1KB` and `1Ki` are 1,024.
    pub(super) fn number<T: TryFrom<u64>>(&self) -> Result<Option<T>> {
        let expected = || self.error("expected a whole number in range, such as 100 or 8MB");
        let number = number(&self.text()?, true).ok_or_else(expected)?;
        let narrow = || u64::try_from(number).ok()?.try_into().ok();
        (number >= 0).then(|| narrow().ok_or_else(expected)).transpose()
    }

    /// Like [`number`](Self::number), but `"1G"` in quotes is a power of two, as it is for
    /// nats-server's stores.
    pub(super) fn storage_size(&self) -> Result<Option<u64>> {
        let text = self.text()?;
        let is_binary = self.value.is_quoted && text.ends_with(['K', 'M', 'G', 'T']);
        let binary = number(&format!("{text}i"), true).filter(|_| is_binary);
        binary.and_then(|it| it.try_into().ok()).map_or_else(|| self.number(), |it| Ok(Some(it)))
    }

    /// A whole number, or zero for a negative one.
    pub(super) fn count<T: TryFrom<u64> + Default>(&self) -> Result<T> {
        Ok(self.number()?.unwrap_or_default())
    }

    /// Accepts that a later setting replaces this one, unless a restriction could get lost.
    fn give_way_to(&self, later: &Self) -> Result<()> {
        if is_same(self.value, later.value) {
            return Ok(());
        }
        let name = self.name.to_lowercase();
        let is_guard = ["auth", "account", "system", "tls", "websocket", "ws.", "leaf"]
            .iter()
            .any(|it| name.contains(it));
        // A block of the top level replaces another if it has the same kinds of guard.
        let is_whole = self.is_block() && !name.contains('.');
        let guards = match is_whole {
            true => !guards_in(self.value).is_subset(&guards_in(later.value)),
            false => is_guard || self.is_block(),
        };
        // Of two spellings, nats-server takes either.
        if guards || self.name != later.name {
            return Err(later.error("found a second time"));
        }
        if !self.reading.nats_defaults {
            return Err(later.error(format!("found a second time: remove one, {OR_NATS_DEFAULTS}")));
        }
        self.warn(format!("has no effect, because {} replaces it", later.value.place()));
        Ok(())
    }

    /// A limit, or `None` if it is zero or negative.
    pub(super) fn limit(&self) -> Result<Option<usize>> {
        Ok(self.number()?.filter(|limit| *limit > 0))
    }

    /// A duration such as `2m`, or a number of seconds.
    pub(super) fn duration(&self) -> Result<Duration> {
        let text = self.text()?;
        let seconds =
            text.parse().ok().and_then(|seconds| Duration::try_from_secs_f64(seconds).ok());
        // humantime would read `1M` as a month.
        let duration = seconds
            .or_else(|| humantime::parse_duration(&text).ok().filter(|_| !text.contains('M')));
        let duration = duration.filter(|it| !it.is_zero() && *it <= Duration::from_hours(365 * 24));
        duration.ok_or_else(|| {
            self.error("expected a duration such as \"10s\", above zero and up to a year")
        })
    }
}

/// The one of these names of which a key may be a misspelling.
fn nearest<'a>(key: &str, names: &'a str) -> Option<&'a str> {
    let (key, most) = (key.to_lowercase(), (key.len() / 4).clamp(1, MAX_TYPOS));
    let similar = names.split_whitespace().filter(|it| it.len().abs_diff(key.len()) <= most);
    let (typos, name) = similar.map(|it| (strsim::osa_distance(it, &key), it)).min()?;
    (1..=most).contains(&typos).then_some(name)
}

fn is_same(a: &Value, b: &Value) -> bool {
    match (&a.kind, &b.kind) {
        (Kind::Text(a), Kind::Text(b)) => a == b,
        (Kind::List(a), Kind::List(b)) => {
            a.len() == b.len() && a.iter().zip(&**b).all(|(a, b)| is_same(a, b))
        }
        (Kind::Block(a), Kind::Block(b)) => {
            a.len() == b.len()
                && a.iter().zip(&**b).all(|(a, b)| a.0.name == b.0.name && is_same(&a.1, &b.1))
        }
        _ => false,
    }
}

/// The kinds of guard in a value, as positions in [`GUARDS`].
fn guards_in(value: &Value) -> BTreeSet<usize> {
    let of_entry = |(key, value): &(Key, Value)| {
        let is_off = matches!(&value.kind, Kind::Text(text)
            if ["", "false", "off", "no"].contains(&&*text.to_lowercase()));
        let is_named = |names: &&str| names.split(' ').any(|it| key.name.eq_ignore_ascii_case(it));
        let is_set = !is_off && !is_hollow(value);
        let own = (0..GUARDS.len()).filter(|kind| is_set && is_named(&GUARDS[*kind]));
        own.chain(guards_in(value)).collect::<Vec<_>>()
    };
    match &value.kind {
        Kind::Text(_) => BTreeSet::new(),
        Kind::List(items) => items.iter().flat_map(guards_in).collect(),
        Kind::Block(entries) => entries.iter().flat_map(of_entry).collect(),
    }
}

/// Whether a value consists of empty lists and blocks. Any text counts: in a mapping, `off` is a subject.
fn is_hollow(value: &Value) -> bool {
    match &value.kind {
        Kind::Block(entries) => entries.iter().all(|(_, value)| is_hollow(value)),
        Kind::List(items) => items.is_empty(),
        Kind::Text(_) => false,
    }
}

impl<'a> Block<'a> {
    /// Takes the setting with one of these names, which are separated by spaces.
    pub(super) fn take(&mut self, names: &str) -> Result<Option<Setting<'a>>> {
        let mut found = self.take_all(names);
        let Some(last) = found.pop() else { return Ok(None) };
        found.iter().try_for_each(|earlier| earlier.give_way_to(&last))?;
        Ok(Some(last))
    }

    /// [Ignores](Setting::ignore) each of these keys, none of which may guard anything.
    pub(super) fn ignore(&mut self, names: &str) {
        self.take_all(names).iter().for_each(Setting::ignore);
    }

    /// Accepts the keys of features that jetwake lacks, if their values turn those off.
    pub(super) fn allow_unused(&mut self, names: &str) {
        let is_used = |setting: &Setting<'_>| match &setting.value.kind {
            Kind::Block(_) | Kind::List(_) => !is_hollow(setting.value),
            Kind::Text(text) if &**text == "/" => {
                !setting.name.eq_ignore_ascii_case("http_base_path")
            }
            Kind::Text(text) => !["", "0"].contains(&&**text) && setting.boolean().unwrap_or(true),
        };
        let is_named = |key: &str| names.split(' ').any(|it| key.eq_ignore_ascii_case(it));
        for (_, used) in self.rest().filter(|(key, setting)| is_named(key) && is_used(setting)) {
            used.refuse_as_unsupported(None);
        }
        self.take_all(names);
    }

    fn take_all(&mut self, names: &str) -> Vec<Setting<'a>> {
        self.take_if(names, |_| true)
    }

    /// Takes the settings that have one of these names and meet a condition.
    pub(super) fn take_if(
        &mut self,
        names: &str,
        holds: impl Fn(&Setting<'a>) -> bool,
    ) -> Vec<Setting<'a>> {
        self.known.extend([names, " "]);
        let is_named = |key: &Key| names.split(' ').any(|it| key.name.eq_ignore_ascii_case(it));
        let (found, rest): (Vec<_>, _) = self
            .entries
            .iter()
            .partition(|entry| is_named(&entry.0) && holds(&self.setting(entry)));
        self.entries = rest;
        found.into_iter().map(|entry| self.setting(entry)).collect()
    }

    /// Takes and converts a setting. One with a fault counts as absent.
    pub(super) fn get<T>(
        &mut self,
        names: &str,
        read: impl FnOnce(&Setting<'a>) -> Result<T>,
    ) -> Result<Option<T>> {
        let Some(setting) = self.take(names)? else { return Ok(None) };
        Ok(self.reading.attempt(|| read(&setting)))
    }

    /// Replaces a value if the block has the setting.
    pub(super) fn set<T, U: Into<T>>(
        &mut self,
        names: &str,
        target: &mut T,
        read: impl FnOnce(&Setting<'a>) -> Result<U>,
    ) -> Result<()> {
        if let Some(value) = self.get(names, read)? {
            *target = value.into();
        }
        Ok(())
    }

    /// The remaining entries with their keys, except those that define variables.
    pub(super) fn rest(&self) -> impl Iterator<Item = (&'a str, Setting<'a>)> {
        let entries = self.entries.iter().filter(|(key, _)| !key.is_variable.get());
        entries.map(|entry| (&*entry.0.name, self.setting(entry)))
    }

    /// Records a fault for each key that has not been taken.
    pub(super) fn finish(self) {
        for (key, setting) in self.rest() {
            setting.refuse_as_unsupported(nearest(key, &self.known));
        }
    }

    /// The error of a block that lacks one of these keys. It names a key that may be its misspelling.
    pub(super) fn lacks(&self, names: &str, setting: &Setting<'_>, why: &str) -> ServeError {
        match self.rest().find_map(|(key, _)| Some((key, nearest(key, names)?))) {
            Some((key, meant)) => {
                setting.error(format!("{why}: did you mean `{meant}` for `{key}`?"))
            }
            None => setting.error(why),
        }
    }

    fn setting(&self, (key, value): &'a (Key, Value)) -> Setting<'a> {
        Setting { name: format!("{}{}", self.prefix, key.name), value, reading: self.reading }
    }
}
