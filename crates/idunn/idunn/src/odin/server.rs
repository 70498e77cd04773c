//! `idunn odin`: correlation as an unprivileged, stateless service that runs under the supervisor.

use super::{Prober, Topology, Workers, catalogue, incarnations, report};
use crate::store::CachedFile;
use crate::util::http::{self, Response, Result};
use idunn_runtime::{Handover, Issuer};
use std::net::{Ipv4Addr, TcpListener};
use std::path::Path;
use std::time::Duration;

/// Serves until the process is stopped.
pub(crate) fn run(projection: &Path) -> Result<()> {
    let handover = Handover::from_environment()
        .map_err(|error| format!("{}; set Odin up with `idunn init --odin`", runtime::error_chain(&error)))?;
    let port: u16 = std::env::var("PORT").map_err(|_| "PORT is not set: run Odin as a `[program]`")?.parse()?;
    let file = CachedFile::new(cultcache::File::new(projection, cultcache::Options::default()));
    let topology = || -> Result<Topology<'_>> {
        let published = file.read()?;
        let issuer = published.get::<Issuer>(Issuer::KEY)?.map(|issuer| issuer.public_key);
        let idunn = issuer.filter(|key| handover.bundle.activation.is_issued_by(key)).ok_or_else(|| {
            format!(
                "{} is missing or belongs to another daemon: check `IDUNN_ROOT` and `workload.read_only_paths`",
                projection.display()
            )
        })?;
        Ok(Topology { incarnations: incarnations(&published), workers: Workers::Relayed(projection), idunn })
    };
    topology()?;
    let (cached, uncached) = (Prober::default(), Prober::new(Duration::ZERO));
    http::serve(&TcpListener::bind((Ipv4Addr::LOCALHOST, port))?, |path| {
        let json = path == "/catalogue.json";
        Ok(match path.split('/').collect::<Vec<_>>()[..] {
            ["", "healthz"] => topology().map(|_| Response::ok("ok\n", false))?,
            ["", "catalogue" | "catalogue.json"] => {
                Response::ok(catalogue(&topology()?.correlate(&cached, None), json), json)
            }
            ["", "report", target, _nonce] => {
                let found = topology()?.correlate(&uncached, Some(&target.parse()?));
                Response::ok(report::sign(&found, path, &handover.activation_key), false)
            }
            _ => Response::not_found("use /catalogue, /catalogue.json or /healthz\n"),
        })
    });
    Ok(())
}
