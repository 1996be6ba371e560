//! Checks the commands with which a stream rebuilds and pages its index.

use bytes::Bytes;
use jetwake::command::{Command, PageOperation, StoreChange};
use jetwake::event::{Event, StoredSummary};
use jetwake::ids::{GroupId, Sequence};
use jetwake::internals::wire::describe_summary;
use jetwake::memory::Store;
use jetwake::wire::summarize;

use super::Rule;
use super::changes::bytes;
use super::completions::unexpected;
use super::run::{Checked, Run};

impl Run<'_> {
    /// Gives two groups pages with the same numbers, and reads them back.
    pub(super) fn check_pages(&mut self, group: GroupId) -> Checked {
        let other = GroupId(u32::from(group == GroupId(0)));
        let written = [group, other].map(|group| (group, self.write_pages(group)));
        written.into_iter().try_for_each(|(group, pages)| self.read_pages(group, &pages))
    }

    /// Saves the index of a configured group, changes its store, and loads the index after a restart.
    pub(super) fn check_saved_index(&mut self, at: usize, group: GroupId) -> Checked {
        self.write_store(at, group);
        let pages = self.write_pages(group);
        let saved = bytes(&mut self.dice, 100_000);
        self.page(group, "save the index", PageOperation::Save(saved.clone()));
        let is_void =
            matches!(self.write_store(at, group), StoreChange::Clear | StoreChange::Mend(_));
        self.sync_store(at, group);
        self.settle()?;
        self.restart(false)?;
        let event =
            self.ask(|id| Command::Page { group, operation: PageOperation::Load { id } })?;
        let Event::IndexLoaded { index, live, .. } = event else { return Err(unexpected(&event)) };
        let stored = self.groups[at].store().messages.keys().map(|it| it.get());
        let what = match () {
            () if index.is_empty() => return Ok(()),
            () if is_void => "an index from before its store was cleared or repaired",
            () if index != saved => "other bytes than were saved",
            () if !live.iter().flat_map(|it| it.0.get()..=it.1.get()).eq(stored) => {
                "other `live` messages than its store has"
            }
            () => return self.read_pages(group, &pages),
        };
        Err((Rule::SavedIndexesAreCurrent, format!("{group} loads {what}")))
    }

    fn page(&mut self, group: GroupId, step: &str, operation: PageOperation) {
        self.submit(format!("{step} of {group}"), Command::Page { group, operation });
    }

    fn write_pages(&mut self, group: GroupId) -> [Bytes; 3] {
        self.page(group, "forget the pages", PageOperation::Forget);
        [0, 1, 2].map(|number| {
            let page = bytes(&mut self.dice, 100_000);
            self.page(
                group,
                &format!("write page {number}"),
                PageOperation::Write { number, page: page.clone() },
            );
            page
        })
    }

    fn read_pages(&mut self, group: GroupId, pages: &[Bytes]) -> Checked {
        for (number, expected) in (0..).zip(pages) {
            let event = self
                .ask(|id| Command::Page { group, operation: PageOperation::Read { id, number } })?;
            if !matches!(event, Event::PageRead { page, .. } if page == expected) {
                return Err((
                    Rule::PagesComeBack,
                    format!("page {number} of {group} is lost or changed"),
                ));
            }
        }
        Ok(())
    }
}

/// Checks that summaries describe exactly the stored messages in `first..=last`.
pub(super) fn check_summaries(
    summaries: &[StoredSummary],
    store: &Store,
    first: Sequence,
    last: Sequence,
) -> Checked {
    let stored = store.messages.range(first..).take_while(|(at, _)| **at <= last);
    let mut expected = Vec::new();
    assert!(
        summarize(stored.map(|(at, it)| (*at, &it[..])), &mut expected),
        "the suite's messages are valid"
    );
    let live = |it: &StoredSummary| {
        let mut all = describe_summary(&it.summary)?;
        all.retain(|(at, _)| it.live.iter().any(|(first, last)| (first..=last).contains(&at)));
        Some(all)
    };
    let found = summaries.iter().map(live).collect::<Option<Vec<_>>>().map(|it| it.concat());
    let expected = describe_summary(&expected);
    if found == expected {
        return Ok(());
    }
    Err((
        Rule::SummariesMatchMessages,
        format!("{first}..={last} has {found:?}, expected {expected:?}"),
    ))
}
