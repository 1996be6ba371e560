//! Follows the procedure in `docs/auth-callout.md`, with its configuration and its service.

use std::process::Command;

use crate::bed::{self, nats_tool};
use crate::listener::{Servers, System};
use crate::support::{Process, Run, assert_contains, block_on, utf8};

const PAGE: &str = include_str!("../../../../docs/auth-callout.md");

/// The first fenced block in a language.
fn block(language: &str) -> &'static str {
    let (_, rest) = PAGE.split_once(&format!("```{language}\n")).expect(language);
    rest.split_once("```").unwrap().0
}

#[test]
fn the_procedure_of_the_manual_admits_one_user_and_refuses_another() {
    let Some(tool) = nats_tool() else { return };
    let mut servers = Servers::new(System::Jetwake);
    let (dir, url) = (servers.path(""), format!("nats://{}", servers.ports.address(0)));
    let nats = |line: &str| {
        assert_contains(PAGE, &format!("nats {line}"));
        let mut command = Command::new(&tool);
        command.current_dir(&dir).env("NATS_URL", &url).env("XDG_CONFIG_HOME", &dir);
        command.args(line.split(' ')).run()
    };
    nats("auth nkey gen account --output issuer.nk").succeeds();
    let issuer = nats("auth nkey show issuer.nk").succeeds();

    servers.configure(0, block("text"));
    assert!(servers.start(0, &[], &[("ISSUER", issuer.trim())]));

    let source = dir.join("main.go");
    std::fs::write(&source, block("go")).unwrap();
    let mut command =
        Command::new(bed::build("callout", "go.mod", utf8(&source), "manual-callout"));
    let service = Process::spawn(command.current_dir(&dir).env("NATS_URL", &url));
    assert_eq!(service.line().unwrap(), "ready");

    nats("--user alice --password wonderland stream add ORDERS --subjects orders.new --defaults")
        .succeeds();
    nats("--user alice --password wonderland pub --jetstream orders.new tea").succeeds();
    nats("--user alice --password wrong pub orders.new tea").fails(1, "Authorization Violation");
    block_on(
        servers.logs(0, r#"auth callout: the response: it has the error "wrong user or password""#),
    );
}
