//! Checks of the codec for the NATS text protocol.

use bytes::BytesMut;
use jetwake::event::ClientMessage;

use crate::transport::codec::{Decoded, Op, ProtocolError, decode, publish};

const MAX_MESSAGE: usize = 64 * 1024;

/// Takes the bytes that a server sends. They must decode to the same operations however reads split
/// them, and each message must survive encoding, or be refused whole.
pub fn protocol(input: &[u8]) {
    let whole = operations(input, input.len());
    assert_eq!(operations(input, 1 + input.len() % 7), whole);
    for op in whole.0 {
        if let Op::Message(message, _) = op {
            encode_and_decode(&message);
        }
    }
}

/// Decodes input that arrives in reads of one size, up to the first error.
fn operations(input: &[u8], read: usize) -> (Vec<Op>, Option<ProtocolError>) {
    let (mut buffer, mut ops, mut missing) = (BytesMut::new(), Vec::new(), 0);
    for part in input.chunks(read.max(1)) {
        buffer.extend_from_slice(part);
        let mut is_incomplete = part.len() < missing;
        missing = loop {
            match decode(&mut buffer, MAX_MESSAGE) {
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

/// Encodes a message, and decodes what a server would deliver for it.
fn encode_and_decode(message: &ClientMessage) {
    let mut output = Vec::new();
    if publish(&mut output, message).is_err() {
        return assert!(output.is_empty());
    }
    let (sent, delivered) =
        if message.header.is_empty() { ("PUB ", "MSG ") } else { ("HPUB ", "HMSG ") };
    let rest = output
        .strip_prefix(sent.as_bytes())
        .and_then(|line| line.strip_prefix(&message.subject[..]));
    let delivery =
        [delivered.as_bytes(), &message.subject, b" 0", rest.expect("a verb and a subject")]
            .concat();
    assert_eq!(
        operations(&delivery, delivery.len()),
        (vec![Op::Message(message.clone(), 0)], None)
    );
}
