//! Runs a server without clients, while it converts the streams of a settings file.

use std::sync::Arc;

use jetwake_disk::internals::Owner;
use jetwake_import::ConvertedStream;
use jetwake_import::internals::{Board, Conversion};
use jetwake_tokio::internals::Clock;

use super::{Hold, Importer, Local, with_connections};
use crate::{Config, ServeError, Server};

impl Server {
    /// Turns the streams that a settings file has left in the data directory into ordinary streams, and
    /// serves no client. All servers of a cluster must do that at the same time.
    ///
    /// It can be interrupted and repeated. A stream whose outcome is an error stays as it was.
    ///
    /// # Errors
    /// [`ServeError`] names the setting, file or address that prevents the conversion.
    pub(crate) async fn convert(config: Config) -> Result<Vec<ConvertedStream>, ServeError> {
        config.check()?;
        let Some(node) = config.node_config()?.filter(|_| config.has_data()).map(Arc::new) else {
            let place = config.store_dir.unwrap_or_else(|| "memory".into());
            let why =
                format!("found no data in {}: give the old node's directory", place.display());
            return Err(ServeError::setting("store_dir", why));
        };
        let owner = Owner { name: &node.name, alone: !config.is_clustered() };
        let (encryption, now) = (node.encryption.clone(), Clock::start().now());
        let mut conversion = Conversion::prepare(&node.dir, owner, encryption, now)?;
        if !conversion.is_idle() {
            let board = Arc::new(Board::new(&config.server_name));
            let importer = Importer { board, import: None, hold: Hold(Some(node)), serves: false };
            let mut server = Self::start_with(config, importer).await?;
            server.shared.import.send_replace(Some(Arc::new(conversion.responder())));
            let run = move |local: &Local| conversion.run(local).map(|()| conversion);
            let ran = with_connections(&mut server, run).await;
            server.stop().await?;
            conversion = ran??;
        }
        Ok(conversion.finish()?)
    }
}
