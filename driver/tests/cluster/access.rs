//! Certificates as an operator uses them: rights, names, expiry and revocation.

use crate::rig::Cluster;
use crate::support::{assert_contains, wait_for};

#[test]
fn certify_refuses_names_that_collide() {
    let cluster = Cluster::stopped();
    let cases = [
        ("--client n2", "n2.pem is a server certificate"),
        ("--read-only N2", "n2.pem is a server certificate"),
        ("N2", "n2.pem is a server certificate"),
        ("n9 me", "me.pem is a client certificate"),
        ("--publisher me", "add --revoke me"),
        ("n9 --client N9", "collides with the server name \"n9\""),
        ("n9 CA", "the files of the certificate authority"),
        ("n9 --revoke nobody", "there is no certificate of this name"),
    ];
    for (arguments, expected) in cases {
        cluster.certify(arguments).fails(2, expected);
        assert!(!cluster.path("certs/n9.pem").exists(), "{arguments} wrote files");
    }
}

#[test]
fn a_restricted_client_learns_why_it_is_denied() {
    let cluster = Cluster::start();
    let publish = ["pub", "ORDERS", "orders.new", "one"];
    cluster.certify("--revoke me --publisher me").succeeds();
    cluster.output(&publish, None).expect("a publisher publishes");
    let error = cluster.output(&["peer", "remove", "ORDERS", "n3"], None).expect_err("denied");
    assert!(error.contains("a publisher certificate may not change a stream's members"), "{error}");

    cluster.certify("--revoke me --read-only me").succeeds();
    let error = cluster.output(&publish, None).expect_err("denied");
    assert!(error.contains("a read-only certificate may not publish"), "{error}");
    cluster.holds(0, &["one"]);
}

#[test]
fn a_node_warns_of_a_certificate_that_expires_within_30_days() {
    let mut cluster = Cluster::stopped();
    for (node, days) in [29, 31].into_iter().enumerate() {
        cluster.certify(&format!("n{} --days {days}", node + 1)).succeeds();
        cluster.run(node);
    }
    assert_contains(cluster.log(0), "n1.pem expires within 29 days");
    assert!(!cluster.log(1).contains("expires"), "{}", cluster.log(1));
}

#[test]
fn a_reload_refuses_the_certificate_of_another_server() {
    let cluster = Cluster::start();
    for kind in ["pem", "key"] {
        let file = |name| cluster.path(&format!("certs/{name}.{kind}"));
        std::fs::copy(file("n2"), file("n1")).expect("a copy");
    }
    cluster.sighup(0);
    wait_for("a reload", || cluster.log(0).contains("SIGHUP: "));
    assert_contains(cluster.log(0), "n1.pem: expected this server's certificate");
    cluster.output(&["info", "ORDERS"], Some(0)).expect("the earlier certificate is in use");
}

#[test]
fn a_reload_applies_the_certificates_of_a_new_authority() {
    let cluster = Cluster::start();
    cluster.replace_authority();
    let info = || cluster.output(&["info", "ORDERS"], Some(0));
    assert_contains(info().expect_err("the server still has the old CA"), "certificate");
    cluster.sighup(0);
    wait_for("a reload", || cluster.log(0).contains("Reloaded server configuration"));
    info().expect("the new certificates are in use");
}
