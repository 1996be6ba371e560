//! jetwake's nodes and tools among real nats-servers: the test matrix of `docs/testing.md`.
//!
//! Without Go, a test says so and passes, or fails if `CI` is `true`.

/// Defines a module that runs an async function as one test for each named argument.
macro_rules! test_cases {
    ($test:ident: $($case:ident = $argument:expr),+) => {
        mod $test {
            $(#[tokio::test]
            async fn $case() {
                super::$test($argument).await;
            })+
        }
    };
}

/// Runs async functions as tests with each release of nats-server.
macro_rules! with_both_releases {
    ($($test:ident),+) => {
        $(test_cases!($test: newest = super::Release::Newest, older = super::Release::Older);)+
    };
}

mod access;
mod accounts;
mod adopted;
mod backup;
mod bed;
mod beds;
mod callout;
mod catchups;
mod churn;
mod cli;
mod clients;
mod connection;
mod consuming;
mod delivery_parity;
mod differential;
mod embedded;
mod faults;
mod features;
mod follow;
mod gate;
mod histories;
mod hostile;
mod import;
mod lead;
mod leafnodes;
mod limits;
mod listener;
mod member;
mod migration;
mod mixed;
mod moving;
mod nodes;
mod observe;
mod operations;
mod operator_mode;
mod procedures;
mod quorums;
mod random;
mod raw;
mod reads;
mod replica;
mod rig;
mod served;
mod serving;
mod shadow;
mod stage;
mod stalled_client;
mod stand_in;
#[path = "../support/mod.rs"]
mod support;
mod system_account;
mod tap;
