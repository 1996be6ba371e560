//! A directory of format 3, which one of three nodes of an earlier release wrote.
//!
//! It has no parity, no backups of its small files, no generations, and no checksums of the pieces of a block.

use std::fs;
use std::process::Command as Program;

use jetwake::Limits;
use jetwake::ids::{GroupId, GroupName};
use jetwake::wire::StreamOp;
use sha2::{Digest, Sha256};

use crate::rig::Rig;
use crate::support::{Run, assert_contains, hex, jetwake};

/// Each stream's group, the number of its messages, and the SHA-256 of their payloads as that release
/// printed them, each on a line.
const STREAMS: [(&str, usize, &str); 6] = [
    ("S-R3F-hXiUV6jv", 640, "41986170d715bc9feecc6cdc35a948c08973a5bbdb32362acaafb22913046f49"),
    ("S-R3F-TtiBhXLm", 217, "87881046261f8ad3172173c72169a630f4d44827404160468a4d5504c5e19aab"),
    ("S-R3F-nz2QEG2N", 27, "207fd1579f9503076f39d97696dce939357b40a2b2becc2db9b963df577ec98f"),
    ("S-R3F-ZHO1cbFX", 747, "4baca25de3f846a63cb7b29b9e806fc13e7ff7b61ebc616ec2bf6f362d88cfbf"),
    ("S-R3F-0ruEkytz", 240, "d0d0fd2b2f37f2bae44fc7c4fe8574d4fded72821a719f1abeb18decd6b75946"),
    ("S-R3F-gGF6d5At", 747, "4baca25de3f846a63cb7b29b9e806fc13e7ff7b61ebc616ec2bf6f362d88cfbf"),
];

/// Reads one message at a time, as a consumer may. Returns their number and their digest.
fn read_stream(rig: &mut Rig, group: GroupId) -> (usize, String) {
    let (mut count, mut digest, mut next) = (0, Sha256::new(), Some(0));
    while let Some(first) = next {
        let messages;
        (messages, next) = rig.read(group, first, u64::MAX, 1, u64::MAX);
        for stored in messages {
            let decoded = StreamOp::decode(&stored.record, &Limits::default());
            let Ok(StreamOp::Message(message)) = decoded else { panic!("{decoded:?}") };
            digest.update(message.payload());
            digest.update(b"\n");
            count += 1;
        }
    }
    (count, hex(&digest.finalize()))
}

#[test]
fn a_directory_of_format_3_opens_whole() {
    let dir = tempfile::tempdir().unwrap();
    let archive = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/disk/format-3.tar.xz");
    Program::new("tar").args(["-xJf", archive]).current_dir(&dir).run().succeeds();
    let groups = STREAMS.map(|(group, ..)| GroupName::new(group).unwrap());
    for format in ["jetwake disk 3\n", "jetwake disk 8\n"] {
        assert_eq!(fs::read_to_string(dir.path().join("format")).unwrap(), format);
        assert_contains(jetwake(&["check"]).arg(dir.path()).run().succeeds(), "no damage found");
        let mut rig = Rig::with(dir.path(), &groups);
        for (id, (group, count, digest)) in (0..).zip(STREAMS) {
            assert_eq!(rig.opened[id as usize].damage, [], "{group}");
            assert_eq!(read_stream(&mut rig, GroupId(id)), (count, digest.into()), "{group}");
        }
    }
}
