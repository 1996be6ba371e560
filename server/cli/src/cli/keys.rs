//! The flags that name the keys of an encrypted data directory.

use std::path::PathBuf;

use clap::Args;
use jetwake_tokio::disk::KeySources;

#[derive(Args)]
#[group(skip)]
pub(super) struct KeyArguments {
    /// A file with the key that encrypts the data directory: at least 32 random bytes.
    #[arg(long, value_name = "FILE", help_heading = "Encryption at rest")]
    encryption_key_file: Option<PathBuf>,

    /// The name of an environment variable with that key.
    #[arg(long, value_name = "NAME", help_heading = "Encryption at rest")]
    encryption_key_env: Option<String>,

    /// A file with the key that the new one replaces.
    #[arg(long, value_name = "FILE", help_heading = "Encryption at rest")]
    previous_key_file: Option<PathBuf>,

    /// The name of an environment variable with the key that the new one replaces.
    #[arg(long, value_name = "NAME", help_heading = "Encryption at rest")]
    previous_key_env: Option<String>,
}

impl KeyArguments {
    /// Returns `None` if no flag is set.
    pub(super) fn sources(&self) -> Option<KeySources> {
        let mut sources = KeySources::default();
        sources.key_file.clone_from(&self.encryption_key_file);
        sources.key_env.clone_from(&self.encryption_key_env);
        sources.previous_key_file.clone_from(&self.previous_key_file);
        sources.previous_key_env.clone_from(&self.previous_key_env);
        (sources != KeySources::default()).then_some(sources)
    }
}
