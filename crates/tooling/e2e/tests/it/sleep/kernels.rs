//! A wake gets rented nodes whose kernel cannot mount the kept images, while the registry is down.

mod long {
    use super::super::*;
    use e2e::{Registry, simulated_images};
    use serde_json::Value;

    #[test]
    fn a_wake_replaces_unsuitable_nodes_until_another_bidder_is_online() -> Result<()> {
        let registry = Registry::start_public()?;
        let flags = [LISTEN_FLAG, "--wake-timeout=5s", "--market-bid-window=6s", &registry.serve_flag()];
        let gateway = Launch::with_flags(&flags);
        let market = Market::with_options(MarketOptions { gateway, ..MarketOptions::simulated(2) })?;
        let [unsuitable, suitable] = &market.bidders[..] else { anyhow::bail!("the market needs two bidders") };
        for bidder in &market.bidders {
            bidder.simulator()?.set_image_resolver(simulated_images::resolve);
        }
        suitable.stop()?;
        let layer = market.cli.home().join("layer.tar");
        std::fs::write(&layer, [0; 1024])?;
        let image = registry.push("site:latest", &[&layer], &json!({}))?;
        let labels = format!("labels: {{app: site, {}: 'true'}}", simulated_images::PULL_LABEL);
        let kubectl = market.cluster(CLUSTER, &[])?;
        kubectl.apply(&SITE_MANIFEST.replace(IMAGE, &image).replace("labels: {app: site}", &labels))?;
        kubectl.wait(&["deployment/site"], "--for=condition=Available")?;
        let get_cluster = || market.cli.json(&format!("cluster get {CLUSTER}"));
        market.cli.output(&format!("cluster update {CLUSTER} --sleep-after=2s"))?;
        until("sleep", WAIT_TIMEOUT, || Ok(get_cluster()?["status"]["sleep"]["phase"] == "Asleep"))?;
        market.wait_for_no_machines()?;

        drop(registry);
        unsuitable.simulator()?.remove_erofs();
        market.cli.output(&format!("cluster update {CLUSTER} --sleep-after=1h"))?;
        let site = Site::of_cluster(&get_cluster()?)?;
        site.expect("/", 503, "")?;
        let mut conditions = Value::Null;
        let is_backing_off = |condition: &Value| condition["reason"] == "UnsuitableKernel";
        until("a backoff", WAIT_TIMEOUT, || {
            conditions = get_cluster()?["status"]["conditions"].take();
            Ok(conditions.as_array().into_iter().flatten().any(is_backing_off))
        })
        .with_context(|| format!("the conditions are {conditions:#}"))?;

        suitable.start()?;
        site.wait_for("/", 200, "version 1")?;
        until("the release of the unsuitable nodes", WAIT_TIMEOUT, || Ok(unsuitable.machines()?.is_empty()))?;
        let rentals = get_cluster()?["status"]["rentals"].take();
        let is_suitable = |rental: &&Value| rental["winner"] == suitable.account.did.as_str();
        let rental = rentals.as_array().into_iter().flatten().find(is_suitable).context("no rental of the bidder")?;
        assert_eq!(rental["bids"].as_array().map(Vec::len), Some(1), "the other bidder was invited: {rental:#}");
        market.cli.output(&format!("cluster delete {CLUSTER}"))?;
        market.teardown()
    }
}
