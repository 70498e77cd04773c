//! The benchmarks of `docs/internals/benchmarks.md`. They run `socialweb-computer` as a child process.

mod api;
mod costs;
mod density;
mod fairness;
mod gateway;
mod process;
mod scale;
mod server;
mod stalls;
mod targets;
mod workspaces;

use anyhow::Result;
use clap::{Parser, Subcommand};
use std::path::PathBuf;
use std::process::ExitCode;
use targets::MissedTargets;
use test_artifacts::MISSED_TARGET_EXIT_CODE;

#[derive(Parser)]
#[command(about = "Benchmarks of socialweb-computer")]
struct Arguments {
    /// The program to measure
    #[arg(long)]
    program: PathBuf,
    #[command(subcommand)]
    benchmark: Benchmark,
}

#[derive(Subcommand)]
enum Benchmark {
    /// API requests compared with raw etcd and kube-apiserver: latency, throughput, CPU time, memory, allocations
    Api(api::Options),
    /// Idle clusters: create rate and latency, memory, threads, restart, deletion
    Density {
        /// Numbers of clusters to measure at, ascending
        #[arg(long, value_delimiter = ',', default_values_t = [1_000, 10_000])]
        clusters: Vec<usize>,
        /// Requests in flight
        #[arg(long, default_value_t = 32)]
        concurrency: usize,
        /// Put five stopped applications into each cluster, and measure after the clusters have hibernated
        #[arg(long)]
        used: bool,
        /// The server's idle period for --used
        #[arg(long, value_name = "DURATION", default_value = "5s")]
        hibernate_after: String,
    },
    /// Latency of one cluster while another floods the server
    Fairness(fairness::Options),
    /// Through the gateway: time to a usable cluster, revocation latency, memory per idle account
    Gateway(gateway::Options),
    /// Simulated nodes in one large cluster and in many small ones: scheduling rate, start latency, CPU, memory
    Scale(scale::Options),
    /// Workspaces with one default APIBinding: create rate and latency, memory, deletion
    Workspaces(workspaces::Options),
    #[command(hide = true)]
    Flood(fairness::FloodOptions),
}

fn main() -> Result<ExitCode> {
    match run(Arguments::parse()) {
        Err(error) if error.is::<MissedTargets>() => {
            eprintln!("{error}");
            Ok(MISSED_TARGET_EXIT_CODE.into())
        }
        result => result.map(|()| ExitCode::SUCCESS),
    }
}

fn run(arguments: Arguments) -> Result<()> {
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
    match arguments.benchmark {
        Benchmark::Api(options) => {
            for cost in costs::measure()? {
                println!("{cost}");
            }
            println!();
            runtime.block_on(api::run(&arguments.program, &options))
        }
        Benchmark::Density { clusters, concurrency, used: true, hibernate_after } => {
            runtime.block_on(density::used::run(&arguments.program, &clusters, concurrency, &hibernate_after))
        }
        Benchmark::Density { clusters, concurrency, .. } => {
            runtime.block_on(density::run(&arguments.program, &clusters, concurrency))
        }
        Benchmark::Fairness(options) => runtime.block_on(fairness::run(&arguments.program, &options)),
        Benchmark::Gateway(options) => runtime.block_on(gateway::run(&arguments.program, &options)),
        Benchmark::Scale(options) => runtime.block_on(scale::run(&arguments.program, &options)),
        Benchmark::Workspaces(options) => runtime.block_on(workspaces::run(&arguments.program, &options)),
        Benchmark::Flood(options) => runtime.block_on(fairness::flood(&options)),
    }
}
