//! The limits of an account.

use super::Result;
use super::values::Setting;
use crate::config::access::ClientLimits;
use crate::config::account::Account;

/// The limits on an account's clients. As in nats-server, only a negative number is no limit.
pub(super) fn client_limits(setting: &Setting<'_>) -> Result<ClientLimits> {
    let mut block = setting.block()?;
    let limits = ClientLimits {
        connections: block.get("max_connections max_conn", Setting::number)?.flatten(),
        subscriptions: block.get("max_subscriptions max_subs", Setting::number)?.flatten(),
        payload: block.get("max_payload max_pay", Setting::number)?.flatten(),
        leaves: block.get("max_leafnodes max_leafs", Setting::number)?.flatten(),
    };
    block.finish();
    Ok(limits)
}

/// The limits of an account's JetStream, unless it is disabled.
pub(super) fn account_jetstream(setting: &Setting<'_>) -> Result<Option<Account>> {
    let mut account = Account::default();
    if !setting.is_block() {
        return Ok(setting.boolean()?.then_some(account));
    }
    let mut block = setting.block()?;
    block.set("max_streams streams", &mut account.max_streams, Setting::count::<u64>)?;
    block.set("max_consumers consumers", &mut account.max_consumers, Setting::count::<u64>)?;
    block.set("max_ack_pending", &mut account.max_ack_pending, Setting::count::<u32>)?;
    let sizes = [
        ("max_memory max_mem mem memory", &mut account.max_memory),
        ("max_store max_file max_disk store disk", &mut account.max_file),
        ("memory_max_stream_bytes mem_max_stream_bytes", &mut account.memory_max_stream_bytes),
        ("disk_max_stream_bytes store_max_stream_bytes", &mut account.disk_max_stream_bytes),
    ];
    for (names, target) in sizes {
        block.set(names, target, Setting::number::<u64>)?;
    }
    block.set(
        "max_bytes_required max_stream_bytes",
        &mut account.max_bytes_required,
        Setting::boolean,
    )?;
    if let Some(setting) = block.take("max_bytes")? {
        match setting.boolean() {
            Ok(is_required) => account.max_bytes_required |= is_required,
            Err(_) => account.max_bytes = setting.number()?.filter(|bytes| *bytes > 0),
        }
    }
    block.ignore("cluster_traffic");
    block.finish();
    Ok(Some(account))
}
