//! `socialweb-computer`: virtual Kubernetes clusters whose nodes scale to zero.

/// Configured in `.cargo/config.toml`.
#[cfg(feature = "jemalloc")]
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

fn main() -> std::process::ExitCode {
    socialweb_computer::main()
}
