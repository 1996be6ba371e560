//! The limits of an account.

use jetwake_tokio::settings::Account;

use super::Result;
use super::values::Setting;

/// The limits of an account's JetStream, unless it is disabled.
pub(super) fn account_jetstream(setting: &Setting<'_>) -> Result<Option<Account>> {
    let mut account = Account::default();
    if !setting.is_block() {
        return Ok(setting.boolean()?.then_some(account));
    }
    let mut block = setting.block()?;
    let mut limit =
        |names| block.get(names, Setting::limit).map(|it| it.flatten().map(|it| it as u64));
    account.max_streams = limit("max_streams streams")?.unwrap_or(0);
    account.max_consumers = limit("max_consumers consumers")?.unwrap_or(0);
    account.max_bytes = limit("max_bytes")?;
    for names in ["max_memory max_mem mem memory", "max_store max_file max_disk store disk"] {
        if let Some(separate) = block.take(names)?
            && separate.number::<u64>()?.is_some()
        {
            return Err(separate
                .error("an account has one limit for memory and files together: write max_bytes"));
        }
    }
    block.finish().map(|()| Some(account))
}
