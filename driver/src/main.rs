//! The `jetwake` program.

fn main() -> std::process::ExitCode {
    jetwake_tools::internals::main()
}
