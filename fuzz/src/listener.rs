//! The frames and cookies of WebSocket clients, and the names of users and certificates.

#[path = "../../server/serve/src/websocket/cookies.rs"]
mod cookies;
#[path = "../../server/serve/src/websocket/frames.rs"]
mod frames;
#[path = "../../server/serve/src/tls/names.rs"]
mod names;

use tungstenite::protocol::{Message, Role, WebSocket, WebSocketConfig};

/// Checks that frames yield the same however they are split, and at least what tungstenite reads.
/// The input also serves as a header of cookies, as a user's name and as a certificate.
pub fn input(input: &[u8]) {
    assert!(cookies::parse(input).all(|(_, value)| !value.contains([';', '"', '\r', '\n'])));
    let in_parts_of = |size| {
        let (mut decoder, mut data) = (frames::Decoder::default(), Vec::new());
        for part in input.to_vec().chunks_mut(size) {
            let length = decoder.decode(part);
            data.extend_from_slice(&part[..length]);
        }
        (data, decoder.ping, decoder.end)
    };
    let whole = in_parts_of(usize::MAX);
    for size in [1, 3, 17] {
        assert_eq!(in_parts_of(size), whole);
    }
    let config = WebSocketConfig::default().read_buffer_size(64).max_frame_size(Some(input.len()));
    let mut reference =
        WebSocket::from_partially_read(std::io::empty(), input.into(), Role::Server, Some(config));
    let messages =
        std::iter::from_fn(|| reference.read().ok()).filter(|it| it.is_binary() || it.is_text());
    assert!(whole.0.starts_with(&Vec::from_iter(messages.flat_map(Message::into_data))));

    let mut names = names::Names::default();
    if let Ok((_, certificate)) = x509_parser::parse_x509_certificate(input) {
        assert_eq!(names.find(&certificate), None);
    }
    names.add(&String::from_utf8_lossy(input), 0);
}
