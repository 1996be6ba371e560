//! The key `jetstream`.

use jetwake::limits::Limits;
use jetwake_tokio::settings::{JetStream, Span};

use super::tls::timeout;
use super::values::Setting;
use super::{Result, path};
use crate::config::Config;
use crate::config::keys::MIN_LENGTH;

/// `cipher` is among them: the import reads either cipher, and jetwake has its own.
const TUNING: &str = "max_outstanding_catchup max_buffered_size max_buffered_msgs request_queue_limit \
    info_queue_limit meta_compact meta_compact_size meta_compact_sync max_concurrent_io extension_hint \
    cipher";

pub(super) fn jetstream(setting: &Setting<'_>, config: &mut Config) -> Result<()> {
    let mut jetstream =
        config.jetstream.take().or(config.idle_jetstream.take()).unwrap_or_default();
    let is_enabled = if setting.is_block() {
        settings(setting, &mut jetstream, config)?
    } else {
        setting.boolean()?
    };
    let place = if is_enabled { &mut config.jetstream } else { &mut config.idle_jetstream };
    *place = Some(jetstream);
    Ok(())
}

/// Reads the block, and returns whether it turns JetStream on.
fn settings(setting: &Setting<'_>, jetstream: &mut JetStream, config: &mut Config) -> Result<bool> {
    let mut block = setting.block()?;
    block.set("store_dir store storedir", &mut config.store_dir, path)?;
    block.set(
        "max_memory_store max_mem_store max_mem",
        &mut jetstream.max_memory_store,
        Setting::storage_size,
    )?;
    block.set("max_file_store max_file", &mut jetstream.max_file_store, Setting::storage_size)?;
    block.set("domain", &mut config.domain, |it| it.note(&mut config.places, "domain").text())?;
    block.set("unique_tag", &mut jetstream.unique_tag, Setting::text)?;
    config.keys.current = block.get("key ek encryption_key", key)?.flatten();
    config.keys.previous = block.get("prev_key prev_ek prev_encryption_key", key)?.flatten();
    block.get("limits", |it| limits(it, jetstream, &mut config.node_limits))?;
    if let Some(strict) = block.take("strict")?
        && !strict.boolean()?
    {
        strict.warn("has no effect: jetwake refuses requests with unknown fields");
    }
    block.ignore(TUNING);
    // Every acknowledged write is fsynced, which satisfies any interval.
    block.ignore("sync_interval sync");
    let is_enabled = block.get("enabled enable", Setting::boolean)?.unwrap_or(true);
    block.finish();
    Ok(is_enabled)
}

fn key(setting: &Setting<'_>) -> Result<Option<String>> {
    let key = setting.text()?;
    if (1..MIN_LENGTH).contains(&key.len()) {
        setting.warn("is short enough to be guessed: `openssl rand -base64 32` makes a better key");
    }
    Ok(Some(key).filter(|it| !it.is_empty()))
}

fn limits(setting: &Setting<'_>, jetstream: &mut JetStream, node: &mut Limits) -> Result<()> {
    let mut block = setting.block()?;
    let counts = [
        ("max_ack_pending", &mut jetstream.max_ack_pending),
        ("max_request_batch", &mut jetstream.max_request_batch),
        ("default_max_consumers", &mut jetstream.default_max_consumers),
    ];
    for (name, target) in counts {
        block.set(name, target, Setting::count::<u32>)?;
    }
    block.set("max_ha_assets", &mut jetstream.max_ha_assets, Setting::count::<u64>)?;
    block.set("duplicate_window", &mut jetstream.duplicate_window, |it| {
        Ok(timeout(it)?.map(Span))
    })?;
    if let Some(mut batch) = block.get("batch", Setting::block)? {
        let counts = [
            ("max_inflight_per_stream", &mut node.batches),
            ("max_inflight_total", &mut node.node_batches),
            ("max_msgs", &mut node.batch_messages),
        ];
        for (name, target) in counts {
            if let Some(count @ 1..) = batch.get(name, Setting::count::<u32>)? {
                *target = count as usize;
            }
        }
        if let Some(time) = batch.get("timeout", timeout)?.flatten() {
            node.batch_time = time;
        }
        batch.finish();
    }
    block.finish();
    Ok(())
}
