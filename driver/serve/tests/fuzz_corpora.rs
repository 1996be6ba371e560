//! Replays the committed inputs of the fuzz targets for connections and for the configuration.

#[path = "../../../fuzz/src/conf.rs"]
pub mod conf;
#[path = "../../../fuzz/src/frames.rs"]
pub mod frames;
#[path = "../../../fuzz/src/nats.rs"]
pub mod nats;
#[path = "../../../fuzz/src/router.rs"]
pub mod router;
#[path = "../../../fuzz/src/transport.rs"]
mod transport;

#[test]
fn every_committed_input_passes_its_check() {
    for (target, check) in [
        ("frame", frames::frame as fn(&[u8])),
        ("nats_conf", conf::read),
        ("nats_protocol", nats::protocol),
        ("router_client", router::client),
        ("router_route", router::route),
    ] {
        let corpus = format!("{}/../../fuzz/corpus/{target}", env!("CARGO_MANIFEST_DIR"));
        for file in std::fs::read_dir(corpus).unwrap() {
            let path = file.unwrap().path();
            println!("{}", path.display());
            check(&std::fs::read(path).unwrap());
        }
    }
}
