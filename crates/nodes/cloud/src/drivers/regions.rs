//! Combines the drivers of several regions of one account. A VM is created in the first region that has its type.

use crate::{Cloud, Error, ErrorKind, Quota, Vm, VmSpec};
use async_trait::async_trait;
use compute_api::pricing::Offering;
use parking_lot::Mutex;
use std::sync::Arc;

pub(super) struct Regions {
    /// At least one, in the order of preference. Each lists and deletes the VMs of all regions.
    regions: Vec<Region>,
}

struct Region {
    name: String,
    cloud: Arc<dyn Cloud>,
    /// The types that the region had on sale at the last call of `offerings`.
    on_sale: Mutex<Option<Vec<String>>>,
}

impl Region {
    fn may_sell(&self, machine_type: &str) -> bool {
        self.on_sale.lock().as_ref().is_none_or(|names| names.iter().any(|name| name == machine_type))
    }
}

impl Regions {
    pub(super) fn new(drivers: Vec<(String, Arc<dyn Cloud>)>) -> Self {
        assert!(!drivers.is_empty(), "there is a region");
        let regions = drivers.into_iter().map(|(name, cloud)| Region { name, cloud, on_sale: Mutex::default() });
        Self { regions: regions.collect() }
    }

    fn first(&self) -> &dyn Cloud {
        &*self.regions[0].cloud
    }
}

/// A type gets its highest price among the regions that have it on sale, so that the cap holds in each of them.
fn merge(merged: &mut Vec<Offering>, offering: Offering) {
    let rank = |offering: &Offering| (offering.is_available, offering.price.micros_per_hour);
    match merged.iter_mut().find(|known| known.name == offering.name) {
        Some(known) if rank(&offering) > rank(known) => *known = offering,
        Some(_) => {}
        None => merged.push(offering),
    }
}

#[async_trait]
impl Cloud for Regions {
    async fn offerings(&self) -> Result<Vec<Offering>, Error> {
        // After an error, the provider keeps the earlier prices, so no region may change its types.
        let mut lists = Vec::new();
        for region in &self.regions {
            lists.push(region.cloud.offerings().await?);
        }
        let mut merged = Vec::new();
        for (region, offerings) in self.regions.iter().zip(lists) {
            if offerings.is_empty() {
                tracing::warn!(region = region.name, "this region sells no machine type; check --cloud-region");
            }
            let available = offerings.iter().filter(|offering| offering.is_available);
            *region.on_sale.lock() = Some(available.map(|offering| offering.name.clone()).collect());
            for offering in offerings {
                merge(&mut merged, offering);
            }
        }
        Ok(merged)
    }

    async fn create(&self, spec: &VmSpec) -> Result<String, Error> {
        if !self.regions.iter().any(|region| region.may_sell(&spec.machine_type)) {
            // The cloud's refusal tells whether the type is unknown or sold out.
            return self.first().create(spec).await;
        }
        let mut refusals = Vec::new();
        for region in &self.regions {
            if !region.may_sell(&spec.machine_type) {
                refusals.push(format!("{}: not on sale", region.name));
                continue;
            }
            match region.cloud.create(spec).await {
                Err(error) if error.kind == ErrorKind::SoldOut => {
                    refusals.push(format!("{}: {}", region.name, error.message));
                }
                result => return result,
            }
        }
        Err(Error::new(ErrorKind::SoldOut, refusals.join("; ")))
    }

    async fn list(&self) -> Result<Vec<Vm>, Error> {
        self.first().list().await
    }

    async fn delete(&self, id: &str) -> Result<(), Error> {
        self.first().delete(id).await
    }

    async fn quota(&self) -> Result<Option<Quota>, Error> {
        self.first().quota().await
    }

    fn ssh_key_error(&self) -> Option<Error> {
        self.regions.iter().find_map(|region| region.cloud.ssh_key_error())
    }
}
