//! Decoders for the control messages between jetwake nodes.

use jetwake::internals::wire::control::{Channel, Control};

use super::DecodeError;
use super::fields::{Decoded, peer};
use super::kinds::Message;

/// Shows the sender, and the whole message as the core describes it.
pub(super) fn control(channel: Channel, message: &Message) -> Result<Decoded, DecodeError> {
    let control = Control::decode(channel, &message.bytes)?;
    Ok(Decoded::new(control.to_bytes())
        .with("sender", peer(Some(control.sender())))
        .with("message", format!("{control:?}")))
}
