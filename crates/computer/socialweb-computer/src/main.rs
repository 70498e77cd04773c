//! `socialweb-computer`: virtual Kubernetes clusters whose nodes scale to zero.

#[cfg(feature = "jemalloc")]
#[global_allocator]
static ALLOCATOR: allocator::Jemalloc = allocator::Jemalloc;

fn main() -> std::process::ExitCode {
    socialweb_computer::main()
}
