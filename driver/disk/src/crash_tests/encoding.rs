//! Encryption and compression under power cuts, corruption and moves.

use bytes::Bytes;
use jetwake::command::{Place, StoreChange};
use jetwake::event::StoreMark;
use jetwake::ids::Sequence;
use jetwake::internals::Random;
use jetwake::wire::{ConfigureStream, StoreCompression};

use super::rig::{Rig, Step, Workload};
use super::{assert_prefix, cut_power, durable, run, seeds, unprotected};
use crate::codec::Cipher;
use crate::simulated::Files;

fn encrypted(mut files: Files) -> Files {
    files.cipher = Some(Cipher::new(&[7; 32]));
    files
}

/// Whether a file shows a record, message or configuration of the workload.
fn reveals(files: &Files, workload: &Workload) -> bool {
    let groups = workload.result().iter();
    let pieces = groups
        .flat_map(|it| it.records.iter().chain(it.messages.values()).chain(&it.opened.configured));
    let secrets: Vec<_> = pieces.filter_map(|piece| piece.get(..8)).collect();
    let shows = |bytes, secret| memchr::memmem::find(bytes, secret).is_some();
    files.contents().any(|(_, bytes)| secrets.iter().any(|secret| shows(bytes, secret)))
}

fn compress(workload: &mut Workload, compression: StoreCompression) {
    let mut entry = ConfigureStream::default();
    entry.config.compression = compression;
    workload.change(0, StoreChange::Configure(entry.to_bytes()));
}

/// Stores 20 log records of one compressible message each.
fn publish_text(workload: &mut Workload, first: u64) {
    for sequence in first..first + 20 {
        let block = Bytes::from(format!("\x04message {sequence} ").repeat(150));
        let (sequence, length) = (Sequence::new(sequence), block.len() as u32);
        workload.append(0, block.clone());
        let places = vec![Place { sequence, offset: 0, length }];
        let mark = StoreMark { last: sequence, ..StoreMark::default() };
        workload.change_to(0, StoreChange::Messages { block, places }, mark);
        workload.push(Step::Commit);
    }
}

fn text_workload() -> Workload {
    let mut workload = Workload::new(1);
    compress(&mut workload, StoreCompression::S2);
    publish_text(&mut workload, 1);
    workload.change(0, StoreChange::Erase(Sequence::new(3)));
    workload.compact(0);
    (0..30).for_each(|_| [Step::Tick, Step::Work].into_iter().for_each(|it| workload.push(it)));
    workload
}

#[test]
fn a_power_cut_keeps_a_prefix_of_encrypted_or_compressed_data() {
    let plain = Files::default;
    let mixed = seeds().map(|seed| (Workload::mixed(seed, 250), encrypted(plain())));
    let text = [plain(), encrypted(plain())].map(|files| (text_workload(), files));
    for (workload, mut files) in mixed.chain(text) {
        files.history = Some(Vec::new());
        let (mut rig, mut reported, mut random) = (Rig::start(files), 0, Random::new(1));
        for (at, step) in workload.steps.iter().enumerate() {
            let events = rig.step(step);
            let history = rig.volume.files().history.replace(Vec::new()).unwrap();
            for before in history {
                let found = Rig::start(before.after_power_cut(&mut random, 7)).contents();
                assert_prefix(&workload, &found, reported..=at + 1, &format!("step {at}"));
            }
            reported = reported.max(durable(&events));
        }
        assert!(rig.contents() == workload.result());
        let files = rig.volume.files();
        assert!(files.cipher.is_none() || !reveals(&files, &workload));
    }
}

#[test]
fn existing_data_is_encrypted_in_the_background_whenever_the_power_is_cut() {
    for seed in seeds() {
        let (workload, mut rig) = (Workload::mixed(seed, 300), Rig::start(Files::default()));
        run(&mut rig, &workload, 0);
        let expected = rig.contents();
        rig.step(&Step::Tick);
        let volume = rig.volume.clone();
        rig.engine.close().unwrap();
        let mut files = encrypted(volume.files().clone());
        assert!(reveals(&files, &workload));
        files.history = Some(Vec::new());
        let mut rig = Rig::start(files);
        rig.settle();
        let (history, mut random) = (rig.volume.files().history.take().unwrap(), Random::new(seed));
        let cuts = history.iter().step_by(3).map(|files| files.after_power_cut(&mut random, 4));
        for (at, files) in cuts.chain([cut_power(&rig)]).enumerate() {
            let mut rig = Rig::start(files);
            rig.settle();
            assert!(rig.contents() == expected, "seed {seed}, cut {at}");
            assert!(!reveals(&rig.volume.files(), &workload), "seed {seed}, cut {at}");
        }
    }
}

#[test]
fn compression_follows_the_configuration_and_compressed_segments_come_to_rest() {
    let (mut workload, mut rig) = (Workload::new(1), Rig::start(Files::default()));
    let (mut grown, mut from) = (Vec::new(), 0);
    for compression in [StoreCompression::None, StoreCompression::S2, StoreCompression::None] {
        let before = rig.volume.files().used();
        compress(&mut workload, compression);
        publish_text(&mut workload, 1 + 20 * grown.len() as u64);
        run(&mut rig, &workload, std::mem::replace(&mut from, workload.steps.len()));
        grown.push(rig.volume.files().used() - before);
    }
    assert!(grown[1] * 2 < grown[0].min(grown[2]), "{grown:?}");
    assert!(rig.contents() == workload.result());

    for files in [Files::default(), encrypted(Files::default())] {
        let mut rig = Rig::start(files);
        run(&mut rig, &text_workload(), 0);
        rig.settle();
        let operations = rig.volume.files().operations;
        rig.settle();
        assert_eq!(rig.volume.files().operations, operations);
    }
}

#[test]
fn a_flipped_bit_in_encoded_data_is_reported_also_after_a_move() {
    for files in [Files::default(), encrypted(Files::default())] {
        let (mut workload, mut rig) = (Workload::new(1), Rig::start(files));
        compress(&mut workload, StoreCompression::S2);
        publish_text(&mut workload, 1);
        run(&mut rig, &workload, 0);
        let block = rig.engine.state().groups[&0].blocks.iter().next().unwrap().data;
        let (volume, name) = (rig.volume.clone(), crate::segment::name(block.segment));
        rig.engine.close().unwrap();
        for at in (block.offset..block.offset + u64::from(block.stored())).step_by(5) {
            let mut files = unprotected(&volume.files());
            let mut bytes = files.contents().find(|file| file.0 == name).unwrap().1.to_vec();
            bytes[at as usize] ^= 2;
            files.put(&name, bytes);
            // Turning encryption on moves everything.
            let mut rig = Rig::start(encrypted(files));
            rig.settle();
            let found = rig.contents().remove(0);
            assert!(found.faults.iter().any(|fault| fault.contains("sequence 1:")), "byte {at}");
            assert_eq!(found.messages.len(), 19);
        }
    }
}
