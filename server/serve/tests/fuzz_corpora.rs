//! Replays the committed inputs of the fuzz targets for the drivers and tools.

#[path = "../../../fuzz/src/claims.rs"]
pub mod claims;
#[path = "../../../fuzz/src/conf.rs"]
pub mod conf;
#[path = "../../../fuzz/src/driver.rs"]
pub mod driver;
#[path = "../../../fuzz/src/format_2.rs"]
pub mod format_2;
#[path = "../../../fuzz/src/frames.rs"]
pub mod frames;
#[path = "../../../fuzz/src/leaves.rs"]
pub mod leaves;
#[path = "../../../fuzz/src/listener.rs"]
pub mod listener;
#[path = "../../../fuzz/src/nats.rs"]
pub mod nats;
#[path = "../../../fuzz/src/nats_store.rs"]
pub mod nats_store;
#[path = "../../../fuzz/src/operator.rs"]
pub mod operator;
#[path = "../../../fuzz/src/router.rs"]
pub mod router;
#[path = "../../../fuzz/src/transport.rs"]
mod transport;

#[test]
fn every_committed_input_passes_its_check() {
    for (target, check) in [
        ("auth_account", operator::account as fn(&[u8])),
        ("auth_activation", operator::activation),
        ("auth_claims", claims::response),
        ("auth_operator", operator::operator),
        ("auth_user", operator::user),
        ("certificates", driver::certificates),
        ("disk_format_2", format_2::convert),
        ("frame", frames::frame),
        ("listener", listener::input),
        ("nats_conf", conf::read),
        ("nats_protocol", nats::protocol),
        ("nats_server", driver::nats_server),
        ("nats_store", nats_store::read),
        ("nats_urls", driver::nats_urls),
        ("network_message", driver::network_message),
        ("router_client", router::client),
        ("router_leaf", leaves::input),
        ("router_route", router::route),
        ("settings", driver::settings),
        ("tools", driver::tools),
    ] {
        let corpus = format!("{}/../../fuzz/corpus/{target}", env!("CARGO_MANIFEST_DIR"));
        for file in std::fs::read_dir(corpus).unwrap() {
            let path = file.unwrap().path();
            println!("{}", path.display());
            check(&std::fs::read(path).unwrap());
        }
    }
}
