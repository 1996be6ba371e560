//! Scripts and their text form, which has one step a line: `VERB [STREAM[.CONSUMER] [OPTIONS]]`.
//!
//! A script stays valid when any of its steps or options is removed.

use std::fmt;

use serde_json::{Value, json};

#[derive(Clone, Debug, PartialEq)]
pub(super) struct Step {
    pub(super) verb: String,
    /// A stream, or a stream and a consumer with a dot between them.
    pub(super) target: String,
    /// A JSON object.
    pub(super) options: Value,
}

impl Step {
    pub(super) fn parse(line: &str) -> Self {
        let mut words = line.splitn(3, ' ');
        let [verb, target] = [(); 2].map(|()| words.next().unwrap_or_default().to_owned());
        let options = words.next().map_or(Ok(json!({})), serde_json::from_str);
        Self { verb, target, options: options.unwrap_or_else(|error| panic!("{line}: {error}")) }
    }
}

impl fmt::Display for Step {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.target.as_str() {
            "" => write!(out, "{}", self.verb),
            target => write!(out, "{} {target} {}", self.verb, self.options),
        }
    }
}

/// The index of a step, and the name of one of its options unless the whole step is meant.
pub(super) type Part = (usize, Option<String>);

#[derive(Clone, Debug, Default)]
pub(super) struct Script(pub(super) Vec<Step>);

impl Script {
    pub(super) fn parse(text: &str) -> Self {
        let lines = text.lines().map(str::trim);
        let lines = lines.filter(|line| !line.is_empty() && !line.starts_with('#'));
        Self(lines.map(Step::parse).collect())
    }

    /// The number of jetwake's nodes that it needs.
    pub(super) fn nodes(&self) -> usize {
        let has = |verb| self.0.iter().any(|step| step.verb == verb);
        if has("elect") { 3 } else { 1 + usize::from(has("move")) }
    }

    /// Everything that can be removed: the steps, last first, and then their options.
    pub(super) fn parts(&self) -> Vec<Part> {
        let options = self.0.iter().enumerate().flat_map(|(index, step)| {
            let names = step.options.as_object().into_iter().flat_map(|options| options.keys());
            names.map(move |name| (index, Some(name.clone())))
        });
        (0..self.0.len()).rev().map(|index| (index, None)).chain(options).collect()
    }

    pub(super) fn without(&self, parts: &[Part]) -> Self {
        let kept = self.0.iter().enumerate().filter(|(index, _)| !parts.contains(&(*index, None)));
        let steps = kept.map(|(index, step)| {
            let mut step = step.clone();
            let options = step.options.as_object_mut().expect("options are an object");
            options.retain(|name, _| !parts.contains(&(index, Some(name.clone()))));
            step
        });
        Self(steps.collect())
    }
}
