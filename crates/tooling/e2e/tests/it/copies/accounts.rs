//! Forks, exports and imports through a gateway count toward the account's limits.

use super::bad_archives::{config_map, volume, write_archive, write_archive_with};
use super::{identities, populate};
use crate::remote_cli::Fixture;
use anyhow::Result;
use backup::archive::Record;
use serde_json::json;

mod long {
    use super::*;

    #[test]
    fn an_account_copies_clusters_within_its_limits() -> Result<()> {
        let limits = ["--account-max-clusters=4", "--account-max-volume-size=100Mi", "--account-max-stored-size=2Mi"];
        let fixture = Fixture::with_flags(&limits)?;
        let cli = &fixture.cli;
        cli.output("cluster create source")?;
        let source = cli.kubectl("source.kubeconfig", "source")?;
        populate(&source)?;
        cli.output("cluster fork source fork")?;
        cli.output("cluster export fork fork.cluster")?;
        cli.output("cluster import fork.cluster imported")?;
        assert_eq!(identities(&cli.kubectl("imported.kubeconfig", "imported")?)?, identities(&source)?);
        assert_eq!(cli.json("whoami")?["usage"]["volumeBytes"], 96 << 20);

        cli.run("cluster fork source fourth")?.expect_error("volume limit")?;
        let path = cli.home().join("made.cluster").display().to_string();
        let import = || cli.run("cluster import made.cluster fourth");
        // The server rejects this volume while the client is still sending it.
        let mut random = 1_u64;
        let mut noise = || {
            random = random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
            (random >> 56) as u8
        };
        let bytes: Vec<u8> = std::iter::repeat_with(&mut noise).take(1 << 20).collect();
        let data = (0..16).map(|index| Record::Data { offset: index << 20, bytes: bytes.clone().into() });
        write_archive(&path, [volume("a.img", 16 << 20)].into_iter().chain(data))?;
        import()?.expect_error("volume limit")?;

        let large =
            |count: usize| (0..count).map(|index| config_map("default", &format!("c{index}"), &"x".repeat(600_000)));
        write_archive(&path, large(4))?;
        import()?.expect_error("limit of 2097152 bytes for stored objects")?;
        write_archive_with(&path, &json!({"nodes": {"cpus": 64}}), large(2))?;
        import()?.expect_error("spec.nodes.cpus")?;
        cli.output("cluster import made.cluster fourth --default-settings")?;
        cli.run("cluster fork fourth fifth")?.expect_error("maximum of 4 cluster(s)")?;
        cli.output("cluster delete imported --purge")?;
        cli.run("cluster fork fourth fifth")?.expect_error("limit of 2Mi for stored objects")?;
        // The failed copies have been refunded.
        cli.output("cluster fork source fifth")?;
        fixture.gateway.env.teardown()
    }
}
