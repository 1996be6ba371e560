//! The reply subject of a delivery, and the acknowledgements that clients send to it.
//!
//! Upstream: `ackReply`, `ackReplyInfo` and `processAck` in `server/consumer.go`.

use bytes::BytesMut;

use crate::ids::Sequence;

/// The numbers in a delivery's reply subject.
///
/// ```
/// use jetwake::wire::AckSubject;
/// let ack = AckSubject::parse(b"$JS.ACK.ORDERS.D1.2.42.7.1700000000000000000.3").unwrap();
/// assert_eq!((ack.deliveries, ack.stream.get(), ack.pending), (2, 42, 3));
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct AckSubject {
    /// The number of times that the message has been delivered, including this one.
    pub deliveries: u64,
    /// The stream sequence.
    pub stream: Sequence,
    /// The consumer sequence.
    pub consumer: Sequence,
    /// The time at which the message was stored, in nanoseconds since the Unix epoch.
    pub timestamp: u64,
    /// The number of messages that the consumer has not delivered yet.
    pub pending: u64,
}

impl AckSubject {
    /// The maximum number of bytes that [`encode`](Self::encode) appends after the prefix.
    pub(crate) const MAX_LEN: usize = 5 * 21;

    /// Parses `$JS.ACK.<stream>.<consumer>` and five numbers, or the longer form that has a domain
    /// and an account hash before the stream and may have more tokens at the end. Returns `None`
    /// for any other subject.
    pub fn parse(subject: &[u8]) -> Option<Self> {
        let tokens = subject.strip_prefix(b"$JS.ACK.")?.split(|byte| *byte == b'.');
        let mut first = [&[][..]; 9];
        let count = first.iter_mut().zip(tokens).map(|(slot, token)| *slot = token).count();
        let [deliveries, stream, consumer, timestamp, pending] = match (count, first) {
            (7, [_, _, numbers @ .., _, _]) | (9, [_, _, _, _, numbers @ ..]) => numbers,
            _ => return None,
        };
        Some(Self {
            deliveries: number(deliveries)?,
            stream: Sequence::new(number(stream)?),
            consumer: Sequence::new(number(consumer)?),
            timestamp: number(timestamp)?,
            pending: number(pending)?,
        })
    }

    /// Appends the subject. `prefix` is `$JS.ACK.<stream>.<consumer>`.
    pub fn encode(&self, prefix: &[u8], buffer: &mut BytesMut) {
        let Self { deliveries, stream, consumer, timestamp, pending } = *self;
        // Filled from the end, because that is the order in which division yields digits.
        let mut text = [b'.'; Self::MAX_LEN];
        let mut slots = text.iter_mut().rev();
        for mut number in [pending, timestamp, consumer.get(), stream.get(), deliveries] {
            for digit in slots.by_ref() {
                *digit = b'0' + (number % 10) as u8;
                number /= 10;
                if number == 0 {
                    break;
                }
            }
            slots.next();
        }
        let start = slots.len();
        buffer.extend_from_slice(prefix);
        buffer.extend_from_slice(text.get(start..).unwrap_or_default());
    }
}

fn number(token: &[u8]) -> Option<u64> {
    let add = |number: u64, byte: &u8| {
        let digit = byte.is_ascii_digit().then(|| u64::from(byte - b'0'))?;
        number.checked_mul(10)?.checked_add(digit)
    };
    token.iter().try_fold(0, add).filter(|_| !token.is_empty())
}

/// The body of a message to a delivery's reply subject.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Ack<'a> {
    /// The message is processed: an empty body, `+ACK` or `+OK`.
    Done,
    /// `-NAK`: deliver the message again. The argument is empty or gives a delay.
    Nak(&'a [u8]),
    /// `+WPI`: the client is still working on the message.
    InProgress,
    /// `+NXT`: the message is processed. The argument is a pull request.
    Next(&'a [u8]),
    /// `+TERM`: never deliver the message again. The argument is the reason.
    Terminate(&'a [u8]),
}

impl<'a> Ack<'a> {
    /// Parses a body; `None` if it is no acknowledgement.
    pub fn parse(body: &'a [u8]) -> Option<Self> {
        let after = |word: &[u8]| body.strip_prefix(word).map(<[u8]>::trim_ascii);
        match body {
            b"" | b"+ACK" | b"+OK" => Some(Self::Done),
            b"+WPI" => Some(Self::InProgress),
            _ => (after(b"-NAK").map(Self::Nak))
                .or_else(|| after(b"+NXT").map(Self::Next))
                .or_else(|| after(b"+TERM").map(Self::Terminate)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_forms_of_an_ack_subject_parse_and_no_other() {
        let max = alloc::format!("$JS.ACK.S.C.{0}.{0}.{0}.{0}.{0}", u64::MAX);
        for subject in ["$JS.ACK.S.C.1.20.300.0.5", &max] {
            let mut encoded = BytesMut::new();
            AckSubject::parse(subject.as_bytes()).unwrap().encode(b"$JS.ACK.S.C", &mut encoded);
            assert_eq!(encoded, subject);
        }
        let short = AckSubject::parse(b"$JS.ACK.S.C.1.2.3.4.5");
        assert_eq!(AckSubject::parse(b"$JS.ACK._.hash.S.C.1.2.3.4.5"), short);
        assert_eq!(AckSubject::parse(b"$JS.ACK.hub.hash.S.C.1.2.3.4.5.more.tokens"), short);
        for rest in
            ["1.2.3.4", "1.2.3.4.5.6", "1.-2.3.4.5", "1..3.4.5", "1.2.3.4.18446744073709551616"]
        {
            assert_eq!(AckSubject::parse(alloc::format!("$JS.ACK.S.C.{rest}").as_bytes()), None);
        }
    }
}
