//! A pin reads its state of a store, whatever the engine does with the segments meanwhile.

use std::collections::BTreeMap;

use jetwake::command::{Command, PinOperation, StoreChange};
use jetwake::event::Event;
use jetwake::ids::{ByteCount, LoadId, Sequence};

use super::erasure::{SIZES, holds};
use super::purges::{go_on, settled, shared_segments};
use super::rig::Step;

#[test]
fn a_pin_outlasts_a_removal_an_erasure_or_a_purge_and_then_frees_the_data() {
    let all = vec![(Sequence::new(1), Sequence::new(1 << 20))];
    let changes =
        [StoreChange::Remove(all.clone()), StoreChange::EraseRanges(all), StoreChange::Clear];
    // The first stream shares its segments with live data, and the second leaves them almost unused.
    for (stream, change) in changes.iter().flat_map(|change| [(0, change), (1, change)]) {
        let (mut workload, _) = shared_segments(20);
        let (mut rig, expected) = (settled(&workload), workload.store(stream).messages);
        let group = workload.ids[stream];
        let pin = |operation| Step::Command(Command::Pin { group, pin: 7, operation });
        rig.step(&pin(PinOperation::Take));
        go_on(&mut rig, &mut workload, |it| {
            it.append(stream, "the removal".into());
            it.change(stream, change.clone());
            it.publish(stream, (1, 100), true, Vec::new());
            it.compact(stream);
        });
        let (mut found, mut from) = (BTreeMap::new(), Some(Sequence::ZERO));
        while let Some(first) = from {
            rig.settle();
            let (id, last, bytes) = (LoadId::new(1), Sequence::MAX, ByteCount::new(40_000));
            let read = pin(PinOperation::Read { id, first, last, messages: 30, bytes });
            let Some(Event::Read { messages, next, .. }) = rig.step(&read).pop() else {
                panic!("{change:?}: cannot read from {first}")
            };
            found.extend(messages.into_iter().map(|it| (it.sequence, it.record)));
            from = next;
        }
        assert!(found == expected, "{change:?}");
        rig.step(&pin(PinOperation::Release));
        (0..2).for_each(|_| drop(rig.settle()));
        let files = rig.volume.files().clone();
        assert!(stream == 0 || files.used() < 4 * SIZES.segment, "{change:?}: {}", files.used());
        if !matches!(change, StoreChange::Remove(_)) {
            let mut long = expected.values().filter(|message| message.len() > 16);
            assert!(!long.any(|message| holds(&files, message)), "{stream}, {change:?}");
        }
    }
}
