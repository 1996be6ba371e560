//! Draws the limits and TTLs of streams in random runs, and the headers that their clients use.

use jetwake::config::GroupKind;
use jetwake::wire::{DiscardPolicy, StreamConfig};

use crate::client::ClientPlan;
use crate::dice::{Dice, PerMillion};
use crate::setup::Setup;

const SECOND: i64 = 1_000_000_000;
/// The longest TTL or `max_age`, in seconds, that expires within a run.
pub(crate) const LONGEST: i64 = 20;

/// The chances that a client uses the optional features of a stream.
#[derive(Clone, Copy, Debug, Default)]
pub struct Demands {
    /// A message has a `Nats-TTL`.
    pub lifetimes: PerMillion,
    /// A message has a `Nats-Rollup`.
    pub rollups: PerMillion,
    /// A purge keeps the newest messages.
    pub spares: PerMillion,
}

impl Demands {
    /// Draws the header lines of a message. It uses no random numbers if the chances are zero.
    pub fn lines(&self, dice: &mut Dice) -> String {
        let mut lines = String::new();
        if dice.chance(self.lifetimes) {
            let seconds = 1 + dice.below(LONGEST.unsigned_abs());
            lines += &match dice.below(8) {
                0 => "Nats-TTL: never\r\n".into(),
                1 => "Nats-TTL: 86400s\r\n".into(),
                _ => format!("Nats-TTL: {seconds}s\r\n"),
            };
        }
        if dice.chance(self.rollups) {
            let which = if dice.chance(200_000) { "all" } else { "sub" };
            lines += &format!("Nats-Rollup: {which}\r\n");
        }
        lines
    }
}

/// Whether a stream can remove messages without a request, or reject them because of a limit.
pub(crate) fn is_bounded(config: &StreamConfig) -> bool {
    let bounds = [config.max_msgs, config.max_bytes, config.max_age, config.max_msgs_per_subject];
    let headers = config.allow_msg_ttl || config.allow_rollup_hdrs;
    headers || config.max_msg_size > 0 || bounds.iter().any(|bound| *bound > 0)
}

/// Gives limits to some of the streams.
pub(crate) fn draw(setup: &mut Setup, dice: &mut Dice) {
    for group in &mut setup.groups {
        let GroupKind::Stream(config) = group else { continue };
        if dice.chance(250_000) {
            draw_stream(config, dice);
        }
    }
}

fn draw_stream(config: &mut StreamConfig, dice: &mut Dice) {
    config.max_msgs = [-1, -1, 1, 10, 100, 1_000][dice.place(6)];
    config.max_bytes = [-1, -1, 2_000 << dice.below(8)][dice.place(3)];
    config.max_msgs_per_subject = [-1, -1, 1, 3, 30][dice.place(5)];
    config.max_age = [0, 0, 1 + dice.below(LONGEST.unsigned_abs()) as i64][dice.place(3)] * SECOND;
    config.max_msg_size = [-1, -1, 10_000][dice.place(3)];
    config.allow_msg_ttl = dice.chance(400_000);
    config.allow_rollup_hdrs = dice.chance(400_000);
    if config.allow_msg_ttl && config.allow_rollup_hdrs {
        // No client's TTL is shorter, so the stream never rewrites a header.
        config.subject_delete_marker_ttl = SECOND;
    }
    if dice.chance(300_000) {
        config.discard = DiscardPolicy::New;
        config.discard_new_per_subject = config.max_msgs_per_subject > 0 && dice.chance(500_000);
    }
    if !is_bounded(config) {
        config.max_msgs = 20;
    }
}

/// Adapts a client's plan to a stream with limits.
pub(crate) fn draw_client(plan: &mut ClientPlan, config: &StreamConfig, dice: &mut Dice) {
    if !is_bounded(config) {
        return;
    }
    let lifetimes = [0, 100_000, 600_000][dice.place(3)];
    let rollups = [1_000, 20_000, 300_000][dice.place(3)];
    plan.demands = Demands {
        lifetimes: if config.allow_msg_ttl { lifetimes } else { 0 },
        rollups: if config.allow_rollup_hdrs { rollups } else { 0 },
        spares: 500_000,
    };
    if config.discard == DiscardPolicy::New {
        // Otherwise the stream would stay full.
        plan.deletes = plan.deletes.max(100_000);
        plan.purges = plan.purges.max(20_000);
    }
}
