//! Objects between what is kept and what is shown: another version, another kind, or the same kind with
//! another schema than when they were written.

use super::custom::DIGEST;
use super::definitions::{Keeping, Kind};
use super::logical::LogicalClusterRecord;
use super::value::Object;
use super::{Registry, meta};
use crate::webhook::{Client, conversion};
use apimachinery::builtin::custom::Conversion;
use apimachinery::status::ApiError;
use bytes::Bytes;
use serde_json::Value;

/// How custom resources become those of another version.
#[derive(Debug)]
pub(super) enum Converter {
    /// Only `apiVersion` changes.
    Rename,
    /// A webhook does it.
    Webhook(Client),
}

impl Converter {
    pub(super) fn of(conversion: &Conversion) -> Self {
        match conversion {
            Conversion::None => Self::Rename,
            Conversion::Webhook(webhook) => Self::Webhook(Client::of(&webhook["clientConfig"])),
        }
    }
}

impl Kind {
    pub(super) fn has_conversion_webhook(&self) -> bool {
        matches!(self.keeping(), Keeping::Custom { converter, .. } if matches!(**converter, Converter::Webhook(_)))
    }

    /// Whether an object is shown as it is kept.
    pub(super) fn shows(&self, object: &Object) -> bool {
        match self.keeping() {
            Keeping::Itself => true,
            Keeping::Other { .. } => false,
            Keeping::Custom { shape, .. } => object.field(DIGEST) == Some(shape),
        }
    }
}

impl Registry {
    /// A kept object as a kind shows it. The cluster is needed where it can have brought the kind.
    pub(super) async fn show(
        &self,
        kind: &Kind,
        record: Option<&LogicalClusterRecord>,
        mut object: Object,
    ) -> Result<Object, ApiError> {
        if !kind.shows(&object) {
            self.show_all(kind, record, vec![&mut object]).await?;
        }
        Ok(object)
    }

    /// Makes kept objects what a kind shows; webhooks get many at once, but not more than a body may have bytes.
    pub(super) async fn show_all(
        &self,
        kind: &Kind,
        record: Option<&LogicalClusterRecord>,
        mut objects: Vec<&mut Object>,
    ) -> Result<(), ApiError> {
        objects.retain(|object| !kind.shows(object));
        let mut objects = objects.into_iter().peekable();
        while objects.peek().is_some() {
            let (mut part, mut values, mut size) = (Vec::new(), Vec::new(), 0);
            while let Some(object) =
                objects.next_if(|object| size == 0 || size + object.len() <= self.options().max_body_bytes)
            {
                size += object.len();
                values.push(object.bare()?);
                part.push(object);
            }
            match kind.keeping() {
                Keeping::Itself => {}
                Keeping::Other { how, .. } => values.iter_mut().for_each(how.show),
                Keeping::Custom { converter, .. } => self.convert(kind, record, converter, &mut values).await?,
            }
            for (object, value) in part.into_iter().zip(&values) {
                *object = kind.encode(value);
            }
        }
        Ok(())
    }

    /// What is kept of an object of a kind.
    pub(super) async fn keep(
        &self,
        kind: &Kind,
        record: &LogicalClusterRecord,
        object: &Value,
    ) -> Result<Bytes, ApiError> {
        let kept = match kind.keeping() {
            Keeping::Itself | Keeping::Custom { kept: None, .. } => return Ok(kind.encode(object).bytes()),
            Keeping::Other { kind, how } => {
                let mut value = object.clone();
                (how.keep)(&mut value);
                kind.encode(&value)
            }
            Keeping::Custom { kept: Some(kept), converter, .. } => {
                let mut value = [object.clone()];
                self.convert(kept, Some(record), converter, &mut value).await?;
                kept.encode(&value[0])
            }
        };
        Ok(kept.bytes())
    }

    /// Makes custom resources those of the version of `kind`, as its schema has them now.
    async fn convert(
        &self,
        kind: &Kind,
        record: Option<&LogicalClusterRecord>,
        converter: &Converter,
        objects: &mut [Value],
    ) -> Result<(), ApiError> {
        let wanted = kind.gvk.api_version();
        let mut others: Vec<&mut Value> =
            objects.iter_mut().filter(|object| meta::text(object, "apiVersion") != wanted).collect();
        match (converter, record) {
            _ if others.is_empty() => {}
            (Converter::Webhook(client), Some(record)) => {
                conversion::convert(client, self, record, &wanted, &mut others).await?;
            }
            _ => others.iter_mut().for_each(|object| object["apiVersion"] = wanted.as_str().into()),
        }
        for object in objects {
            kind.schema.prune(object);
            kind.schema.drop_nulls(object);
            kind.schema.apply_defaults(object);
        }
        Ok(())
    }
}
