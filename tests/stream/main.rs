//! A stream's machine between a log that never fails and a store in memory: what it does with
//! requests, records, crashes, snapshots and catchups.

mod apply;
mod batch;
mod bounds;
mod catchup;
mod catchup_pair;
mod catchup_room;
mod compared_meanwhile;
mod configuration;
mod counter;
mod crash;
mod defects;
mod digests;
mod function_of_log;
mod lost_snapshot;
mod mend;
mod only_adds;
mod publish;
mod rig;
mod schedule;
mod served_in_turn;
mod serving;
mod sourced;
mod storage_limit;
mod transform;
mod upstream;
mod wall_clock;
