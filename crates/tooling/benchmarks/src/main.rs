//! Measures what the specification promises, against the real program in a process of its own.

mod api;
mod costs;
mod density;
mod fairness;
mod halts;
mod server;

use anyhow::Result;
use clap::{Parser, Subcommand};
use std::path::PathBuf;

#[derive(Parser)]
#[command(about = "Measures what the specification promises")]
struct Arguments {
    /// The program to measure
    #[arg(long)]
    program: PathBuf,
    #[command(subcommand)]
    benchmark: Benchmark,
}

#[derive(Subcommand)]
enum Benchmark {
    /// Requests through the whole API next to raw etcd: latency, rate, memory, allocations
    Api(api::Options),
    /// Idle clusters: create rate and latency, memory, threads, restart, deletion
    Density {
        /// Numbers of clusters to measure at, ascending
        #[arg(long, value_delimiter = ',', default_values_t = [1_000, 10_000])]
        clusters: Vec<usize>,
        /// Requests under way at a time
        #[arg(long, default_value_t = 32)]
        concurrency: usize,
    },
    /// What a cluster that floods the server does to another one
    Fairness(fairness::Options),
    #[command(hide = true)]
    Flood(fairness::FloodOptions),
}

fn main() -> Result<()> {
    let arguments = Arguments::parse();
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
    match arguments.benchmark {
        Benchmark::Api(options) => {
            for cost in costs::measure()? {
                println!("{cost}");
            }
            println!();
            runtime.block_on(api::run(&arguments.program, &options))
        }
        Benchmark::Density { clusters, concurrency } => {
            runtime.block_on(density::run(&arguments.program, &clusters, concurrency))
        }
        Benchmark::Fairness(options) => runtime.block_on(fairness::run(&arguments.program, &options)),
        Benchmark::Flood(options) => runtime.block_on(fairness::flood(&options)),
    }
}
