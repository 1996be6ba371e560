//! The configuration file of `jetwake serve`.

use std::path::Path;

use jetwake_serve::internals::read_text;
use jetwake_serve::{Config, ServeError};

/// Checks that each fault names a line of the file and has no control character, and that nothing changes.
pub fn read(input: &[u8]) {
    let text = String::from_utf8_lossy(input);
    // An include would read the files of this machine.
    if text.to_ascii_lowercase().contains("include") {
        return;
    }
    let before = Config::in_memory();
    let mut config = before.clone();
    if let Err(error) = read_text(&mut config, Path::new("nats.conf"), &text) {
        let lines = 1..=1 + text.matches(['\n', '\r']).count();
        let faults = match &error {
            ServeError::Several(faults) => faults,
            one => std::slice::from_ref(one),
        };
        for fault in faults {
            assert!(
                matches!(fault, ServeError::File { line, .. } if lines.contains(line)),
                "{fault}"
            );
            assert!(!fault.to_string().contains(char::is_control), "{fault:?}");
        }
        assert_eq!((config.logins, config.limits), (before.logins, before.limits));
    }
}
