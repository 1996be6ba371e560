//! A single server under measurement.

use std::io::{BufRead, BufReader, Result, Write};
use std::net::{TcpListener, TcpStream};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

/// A server, and a connection of the user `u0`.
pub(crate) struct Server {
    pub(crate) process: Child,
    client: BufReader<TcpStream>,
    _dir: tempfile::TempDir,
}

impl Server {
    pub(crate) fn start(program: &[&str], accounts: usize, rules: usize) -> Result<Self> {
        let (dir, address) =
            (tempfile::tempdir()?, TcpListener::bind("127.0.0.1:0")?.local_addr()?);
        let rules: String = (0..rules).map(|at| format!("'d.{at}.>', ")).collect();
        let account = |at| {
            let user =
                format!("user: u{at}, password: p, permissions {{ publish: [{rules}'$JS.>'] }}");
            format!("A{at} {{ jetstream: enabled, users: [{{ {user} }}] }}\n")
        };
        let accounts: String = (0..accounts).map(account).collect();
        let text = format!(
            "listen: {address}\njetstream {{ store_dir: data }}\naccounts {{\n{accounts}}}\n"
        );
        std::fs::write(dir.path().join("conf"), text)?;
        let mut command = Command::new(program[0]);
        command.args(&program[1..]).args(["-c", "conf"]).current_dir(&dir);
        let process = command.stdout(Stdio::null()).stderr(Stdio::null()).spawn()?;
        std::thread::sleep(Duration::from_secs(2));
        let mut server =
            Self { process, client: BufReader::new(TcpStream::connect(address)?), _dir: dir };
        server.ask(
            r#"CONNECT {"user":"u0","pass":"p","verbose":false,"headers":true}|SUB r r|PING|"#,
            "PONG",
        )?;
        Ok(server)
    }

    /// Sends a text with `|` for a line end, and returns the next line that contains `expected`.
    pub(crate) fn ask(&mut self, text: &str, expected: &str) -> Result<String> {
        self.client.get_mut().write_all(text.replace('|', "\r\n").as_bytes())?;
        let mut line = String::new();
        while !line.contains(expected) {
            line.clear();
            let is_open = self.client.read_line(&mut line)? > 0;
            assert!(is_open && !line.starts_with("-ERR") && !line.contains("err_code"), "{line}");
        }
        Ok(line)
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        let _ = (self.process.kill(), self.process.wait());
    }
}
