//! `jetwake demo` over one plain NATS server: it passes as it does over TCP.

use super::bed::{Bed, Plan, Release};
use crate::support::{Run, jetwake, json_lines, tempdir};

#[tokio::test]
async fn the_demo_passes_over_a_nats_server() {
    let plan = Plan { accounts: Some(String::new()), ..Plan::plain(Release::Newest) };
    let Some(bed) = Bed::start(&plan).await else { return };
    let (dir, mut demo) = (tempdir(), jetwake(&["demo", "--messages", "5000", "--json"]));
    demo.args(["--transport", "nats", "--server", &bed.url(0), "--dir"]).arg(dir.path());
    let output = demo.run().succeeds();
    let summary = &json_lines(output.lines().last().unwrap_or_default())[0];
    assert!(summary["verified"] == true && summary["acked"] == 5000, "{output}");
}
