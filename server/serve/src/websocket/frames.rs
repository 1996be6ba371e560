//! Takes the data out of the other side's frames, in place.
//!
//! Invariant: the result does not depend on how the input is split, and at most one header and the
//! payloads of two control frames are held.

use std::io::Cursor;
use std::mem::take;

use tungstenite::error::{Error, ProtocolError};
use tungstenite::protocol::frame::FrameHeader;
use tungstenite::protocol::frame::coding::{Control, Data, OpCode};

const MAX_HEADER: usize = 14;
const MAX_CONTROL: u64 = 125;
const MAX_LENGTH: u64 = u64::MAX >> 1;

/// A frame whose payload is arriving.
struct Current {
    opcode: OpCode,
    left: u64,
    /// The mask, starting at the next byte.
    mask: [u8; 4],
}

#[derive(Default)]
pub(crate) struct Decoder {
    /// Whether the frames are a server's, which have no mask.
    pub(crate) is_from_server: bool,
    /// The start of a header, or of a control frame's payload.
    held: Vec<u8>,
    current: Option<Current>,
    /// Whether a message lacks its last frame.
    is_fragmented: bool,
    /// The payload of the last ping, until it is answered.
    pub(crate) ping: Option<Vec<u8>>,
    /// The client's close frame, or its violation. Further input is discarded.
    pub(crate) end: Option<Result<(), String>>,
}

impl Decoder {
    /// Moves the data to the start of the input, and returns its length.
    pub(crate) fn decode(&mut self, input: &mut [u8]) -> usize {
        let (mut read, mut written) = (0, 0);
        while read < input.len() && self.end.is_none() {
            if self.current.is_none() {
                match self.begin(&input[read..]) {
                    Ok(length) => read += length,
                    Err(why) => self.end = Some(Err(why.to_string())),
                }
            }
            let Some(Current { opcode, left, mask }) = &mut self.current else { break };
            let length = (*left).min((input.len() - read) as u64) as usize;
            let payload = &mut input[read..read + length];
            unmask(payload, mask);
            if let OpCode::Data(_) = opcode {
                input.copy_within(read..read + length, written);
                written += length;
            } else {
                self.held.extend_from_slice(payload);
            }
            read += length;
            *left -= length as u64;
            match self.current.take_if(|it| it.left == 0).map(|it| it.opcode) {
                Some(OpCode::Control(Control::Ping)) => self.ping = Some(take(&mut self.held)),
                Some(OpCode::Control(Control::Close)) => self.end = Some(check_close(&self.held)),
                Some(_) => self.held.clear(),
                None => {}
            }
        }
        written
    }

    /// Reads a header or a part of one, and returns the bytes that it has used.
    fn begin(&mut self, input: &[u8]) -> Result<usize, Error> {
        let before = self.held.len();
        self.held.extend_from_slice(&input[..input.len().min(MAX_HEADER - before)]);
        let mut cursor = Cursor::new(&self.held);
        let Some((header, left)) = FrameHeader::parse(&mut cursor)? else { return Ok(input.len()) };
        let used = cursor.position() as usize - before;
        self.held.clear();
        let FrameHeader { is_final, rsv1, rsv2, rsv3, opcode, mask } = header;
        let mask = match (mask, self.is_from_server) {
            (None, false) => return Err(ProtocolError::UnmaskedFrameFromClient.into()),
            (Some(_), true) => return Err(ProtocolError::MaskedFrameFromServer.into()),
            (mask, _) => mask.unwrap_or_default(),
        };
        self.is_fragmented = match (opcode, self.is_fragmented) {
            _ if rsv1 || rsv2 || rsv3 => Err(ProtocolError::NonZeroReservedBits),
            _ if left > MAX_LENGTH => {
                return Err(std::io::Error::other("the top bit of a frame's length is set").into());
            }
            (OpCode::Control(_), _) if !is_final => Err(ProtocolError::FragmentedControlFrame),
            (OpCode::Control(_), _) if left > MAX_CONTROL => Err(ProtocolError::ControlFrameTooBig),
            (OpCode::Control(_), is_fragmented) => Ok(is_fragmented),
            (OpCode::Data(Data::Continue), false) => Err(ProtocolError::UnexpectedContinueFrame),
            (OpCode::Data(Data::Continue), true) | (OpCode::Data(_), false) => Ok(!is_final),
            (OpCode::Data(kind), true) => Err(ProtocolError::ExpectedFragment(kind)),
        }?;
        self.current = Some(Current { opcode, left, mask });
        Ok(used)
    }
}

/// Checks the payload of a close frame: nothing, or a status and then text (RFC 6455, section 7.4).
fn check_close(payload: &[u8]) -> Result<(), String> {
    let is_valid = payload.split_first_chunk().map_or(payload.is_empty(), |(status, text)| {
        matches!(u16::from_be_bytes(*status), 1000..=1003 | 1007..=1014 | 3000..=4999)
            && str::from_utf8(text).is_ok()
    });
    if is_valid { Ok(()) } else { Err("malformed close frame".into()) }
}

/// Removes a mask, or applies it.
pub(crate) fn unmask(payload: &mut [u8], mask: &mut [u8; 4]) {
    let (words, rest) = payload.as_chunks_mut();
    for word in words {
        *word = (u32::from_ne_bytes(*word) ^ u32::from_ne_bytes(*mask)).to_ne_bytes();
    }
    rest.iter_mut().zip(*mask).for_each(|(byte, key)| *byte ^= key);
    mask.rotate_left(rest.len());
}
