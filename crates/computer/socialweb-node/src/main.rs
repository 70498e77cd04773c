//! The node agent's executable.

fn main() -> std::process::ExitCode {
    node::main()
}
