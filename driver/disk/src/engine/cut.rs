//! Performs [`Command::CutStream`](jetwake::Command::CutStream).

use jetwake::event::{Failure, StoreMark};
use jetwake::ids::{GroupName, Sequence};

use super::Engine;
use crate::blocks::Block;
use crate::reader::{BlockSource, Wanted};
use crate::state::{Cause, Change, Value};
use crate::{LOG, unclaimed};

impl Engine {
    /// Moves a closed stream's last messages to a group that is set aside. If they cannot all be copied,
    /// the stream keeps them.
    pub(super) fn cut_stream(&mut self, name: &GroupName, after: Sequence) {
        let Some(&number) = self.numbers.get(name.as_str()) else { return };
        self.commit();
        let Some(mark) = self.state.groups.get(&number).and_then(|group| group.mark) else {
            return;
        };
        let result = self.copy_aside(number, name, after, mark).and_then(|()| {
            let removed = vec![(after.next().get(), u64::MAX)];
            let (cause, mark) = (Cause::Replaced, mark.cut(after));
            self.apply(
                number,
                Change::Store { removed, cause, added: Vec::new(), value: None, mark },
            )
        });
        if let Err(failure) = result {
            tracing::error!(target: LOG, "group {name} keeps its messages after {after}: {failure}");
        }
    }

    fn copy_aside(
        &mut self,
        number: u64,
        name: &GroupName,
        after: Sequence,
        mark: StoreMark,
    ) -> Result<(), Failure> {
        let (group, run) = (&self.state.groups[&number], (after.next().get(), u64::MAX));
        let blocks: Vec<Block> = group.blocks.overlapping(run).cloned().collect();
        if blocks.is_empty() {
            return Ok(());
        }
        let mut value = group.configured.clone().map(Value::Configured);
        let aside = self.create(&self.aside_name(name), true);
        let mark = StoreMark { first: after.next(), ..mark };
        for block in blocks {
            let (data, table) = (self.writer.source(block.data), self.writer.source(block.table));
            let mut wanted = Wanted { run, messages: usize::MAX, bytes: u64::MAX };
            let mut messages = Vec::new();
            let source = BlockSource { block, data, table };
            match self.reader.messages(name.as_str(), &source, &mut wanted, &mut messages) {
                // No copy could be made later either.
                Ok(_) | Err(Failure::Damaged(_)) => {}
                Err(failure) => return Err(failure),
            }
            let (added, value) = (self.pack(aside, &messages), value.take());
            self.apply(
                aside,
                Change::Store { removed: Vec::new(), cause: Cause::Deleted, added, value, mark },
            )?;
            self.commit();
        }
        unclaimed::warn_of_set_aside(self.volume.path(), &self.state.groups[&aside]);
        Ok(())
    }
}
