//! The configuration file of `jetwake serve`.

use std::path::Path;

use jetwake_serve::{Config, ServeError};

/// Checks that an error names a line of the file, has no control character, and changes nothing.
pub fn read(input: &[u8]) {
    let text = String::from_utf8_lossy(input);
    // An include would read the files of this machine.
    if text.to_ascii_lowercase().contains("include") {
        return;
    }
    let before = Config::in_memory();
    let mut config = before.clone();
    if let Err(error) = config.read_text(Path::new("nats.conf"), &text) {
        let lines = 1..=1 + text.matches(['\n', '\r']).count();
        assert!(matches!(&error, ServeError::File { line, .. } if lines.contains(line)), "{error}");
        assert!(!error.to_string().contains(char::is_control), "{error:?}");
        assert_eq!((config.logins, config.limits), (before.logins, before.limits));
    }
}
