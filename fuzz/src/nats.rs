//! Checks of the codec for the NATS text protocol.

use bytes::{Bytes, BytesMut};
use jetwake::event::ClientMessage;

use crate::transport::codec::{Decoded, Dialect, Op, Outgoing, ProtocolError, decode};

const MAX_MESSAGE: usize = 64 * 1024;

/// Takes the bytes that a server sends. They must decode to the same operations however reads split
/// them, and each message must survive encoding, or be refused whole.
pub fn protocol(input: &[u8]) {
    for dialect in [Dialect::Client, Dialect::Leaf] {
        let whole = operations(dialect, input, input.len());
        assert_eq!(operations(dialect, input, 1 + input.len() % 7), whole);
        for op in whole.0 {
            if let Op::Message(message, _) = op {
                encode_and_decode(&message, &[]);
                encode_and_decode(&message, std::slice::from_ref(&message.payload));
            }
        }
    }
}

/// Decodes input that arrives in reads of one size, up to the first error.
fn operations(dialect: Dialect, input: &[u8], read: usize) -> (Vec<Op>, Option<ProtocolError>) {
    let (mut buffer, mut ops, mut missing) = (BytesMut::new(), Vec::new(), 0);
    for part in input.chunks(read.max(1)) {
        buffer.extend_from_slice(part);
        let mut is_incomplete = part.len() < missing;
        missing = loop {
            match decode(dialect, &mut buffer, MAX_MESSAGE) {
                Ok(Decoded::Op(op)) => ops.push(op),
                Ok(Decoded::Missing(length)) => break length,
                Err(error) => return (ops, Some(error)),
            }
            assert!(!std::mem::take(&mut is_incomplete), "fewer bytes were missing than stated");
        };
        assert!((1..=MAX_MESSAGE + 2).contains(&missing));
    }
    (ops, None)
}

/// A leaf sends messages in the form in which it receives them.
fn encode_and_decode(message: &ClientMessage, queues: &[Bytes]) {
    let ClientMessage { subject, reply, header, payload } = message;
    let outgoing = Outgoing { to: subject, reply, shown: b"", queues, header, payload };
    let mut output = Vec::new();
    let expected = match Dialect::Leaf.publish(&mut output, &outgoing) {
        Ok(()) => vec![Op::Message(message.clone(), 0)],
        Err(_) => Vec::new(),
    };
    assert_eq!(expected.is_empty(), output.is_empty());
    assert_eq!(operations(Dialect::Leaf, &output, output.len()), (expected, None));
}
