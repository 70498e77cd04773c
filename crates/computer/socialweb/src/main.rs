//! `socialweb`: the client for gateways.

fn main() -> std::process::ExitCode {
    socialweb::main()
}
