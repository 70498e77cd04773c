//! Computes the content of a Secret from the spec of its ExternalSecret and the secrets that were read.

use crate::failure::Failure;
use crate::fetch::Fetched;
use crate::provider::{Field, RemoteSecret};
use crate::spec::{
    Conversion, DataFrom, Decoding, DeletionPolicy, MergePolicy, NullBytePolicy, RemoteRef, Rewrite, Spec, StoreRef,
    Strategies, compile_pattern,
};
use crate::template::Renderer;
use data_encoding::{BASE64, BASE64URL, Encoding};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use serde_json::{Map, Value};
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

/// Maximum size of all keys and values that are selected, including those that a later entry overrides.
const MAX_SELECTED_BYTES: usize = 4 << 20;
/// Maximum number of keys that are selected.
const MAX_SELECTED_KEYS: usize = 2000;
/// Maximum length of a key before and during a rewrite, and of a replacement.
const MAX_REWRITTEN_BYTES: usize = 512;
/// Limits the time of all rewrites. The work of a regular expression cannot be counted in advance.
const REWRITE_TIMEOUT: Duration = Duration::from_secs(5);
/// Kubernetes' limits for a Secret.
const MAX_KEY_BYTES: usize = 253;
const MAX_SECRET_BYTES: usize = 1 << 20;
/// Prefixes of labels and annotations that describe the ExternalSecret itself, and are not copied.
const UNCOPIED_PREFIXES: [&str; 3] = ["kubectl.kubernetes.io/", "applyset.kubernetes.io/", "argocd.argoproj.io/"];

pub(crate) type Values = BTreeMap<String, Vec<u8>>;

/// The parts of a Secret that an ExternalSecret determines.
#[derive(Default)]
pub(crate) struct Content {
    pub(crate) data: Values,
    pub(crate) labels: BTreeMap<String, String>,
    pub(crate) annotations: BTreeMap<String, String>,
    /// Whether the stores provided no value at all.
    pub(crate) has_no_values: bool,
    /// The keys of the secrets that do not exist, which the deletion policy tolerates.
    pub(crate) missing: Vec<String>,
}

/// The values that have been selected so far.
#[derive(Default)]
struct Selection {
    values: Values,
    missing: Vec<String>,
    key_count: usize,
    byte_count: usize,
    /// Set by the first rewrite.
    rewrite_deadline: Option<Instant>,
}

pub(crate) fn assemble(
    spec: &Spec,
    metadata: &ObjectMeta,
    fetched: &BTreeMap<StoreRef, Fetched>,
) -> Result<Content, Failure> {
    let (mut selection, renderer, policy) = (Selection::default(), Renderer::new(), spec.target.deletion_policy);
    let fetched_for = |source| fetched.get(spec.store(source)).expect("every store was read");
    for (index, entry) in spec.data_from.iter().enumerate() {
        let result = selection.add_set(entry, index, fetched_for(&entry.source_ref), policy, &renderer);
        result.map_err(|failure| failure.context(format!("spec.dataFrom[{index}]")))?;
    }
    for (index, entry) in spec.data.iter().enumerate() {
        let result = selection.add_value(&entry.secret_key, &entry.remote_ref, fetched_for(&entry.source_ref), policy);
        result.map_err(|failure| failure.context(format!("spec.data[{index}]")))?;
    }
    let Selection { values, missing, .. } = selection;
    let mut content = Content { has_no_values: values.is_empty(), missing, ..Content::default() };
    match &spec.target.template {
        None => {
            (content.labels, content.annotations) =
                (copied(metadata.labels.as_ref()), copied(metadata.annotations.as_ref()));
            content.data = values;
        }
        Some(_) if values.is_empty() => {}
        Some(template) => {
            let input = Renderer::input(&values);
            let render = |field: &str, key: &str, source: &str| {
                renderer.render(source, &input).map_err(|failure| failure.context(format!("template.{field}[{key:?}]")))
            };
            for (field, sources, output) in [
                ("metadata.labels", &template.metadata.labels, &mut content.labels),
                ("metadata.annotations", &template.metadata.annotations, &mut content.annotations),
            ] {
                for (key, source) in sources {
                    let text = String::from_utf8(render(field, key, source)?).map_err(|_| {
                        Failure::transient(format!("template.{field}[{key:?}] is not UTF-8; encode it with b64enc"))
                    })?;
                    output.insert(key.clone(), text);
                }
            }
            if template.data.is_empty() || template.merge_policy == MergePolicy::Merge {
                content.data = values;
            }
            for (key, source) in &template.data {
                content.data.insert(key.clone(), render("data", key, source)?);
            }
        }
    }
    if content.data.values().map(Vec::len).sum::<usize>() > MAX_SECRET_BYTES {
        return Err(Failure::transient("the values exceed 1 MiB, the limit of a Secret"));
    }
    Ok(content)
}

fn copied(entries: Option<&BTreeMap<String, String>>) -> BTreeMap<String, String> {
    let mut entries = entries.cloned().unwrap_or_default();
    entries.retain(|key, _| !UNCOPIED_PREFIXES.iter().any(|prefix| key.starts_with(prefix)));
    entries
}

impl Selection {
    /// Returns a secret, or `None` if it is missing and the deletion policy allows that.
    fn secret<'a>(
        &mut self,
        reference: &RemoteRef,
        fetched: &'a Fetched,
        policy: DeletionPolicy,
    ) -> Result<Option<&'a RemoteSecret>, Failure> {
        let secret = fetched.secret(reference);
        if secret.is_none() {
            if policy == DeletionPolicy::Retain {
                let version = if reference.version.is_empty() { "" } else { " in that version" };
                return Err(Failure::transient(format!("the secret {:?} does not exist{version}", reference.key)));
            }
            self.missing.push(reference.key.clone());
        }
        Ok(secret)
    }

    fn add_value(
        &mut self,
        key: &str,
        reference: &RemoteRef,
        fetched: &Fetched,
        policy: DeletionPolicy,
    ) -> Result<(), Failure> {
        match self.secret(reference, fetched, policy)? {
            Some(secret) if reference.property.is_empty() => self.insert(key, to_json(secret)?, reference.strategies),
            Some(secret) => self.insert(key, property(secret, reference)?, reference.strategies),
            None => Ok(()),
        }
    }

    fn add_set(
        &mut self,
        entry: &DataFrom,
        index: usize,
        fetched: &Fetched,
        policy: DeletionPolicy,
        renderer: &Renderer,
    ) -> Result<(), Failure> {
        let (mut pairs, strategies) = match (&entry.extract, &entry.find) {
            (Some(reference), _) => match self.secret(reference, fetched, policy)? {
                Some(secret) => (extract(secret, reference)?, reference.strategies),
                None => return Ok(()),
            },
            (None, Some(find)) => {
                let pairs = fetched.found(index).iter().map(|(key, secret)| Ok((key.clone(), to_json(secret)?)));
                (pairs.collect::<Result<_, Failure>>()?, find.strategies)
            }
            (None, None) => return Ok(()),
        };
        if self.key_count + pairs.len() > MAX_SELECTED_KEYS {
            return Err(too_many_values());
        }
        for step in &entry.rewrite {
            let deadline = *self.rewrite_deadline.get_or_insert_with(|| Instant::now() + REWRITE_TIMEOUT);
            rewrite(step, &mut pairs, renderer, deadline)?;
        }
        let mut renamed = Values::new();
        for (key, value) in pairs {
            let key = if entry.rewrite.is_empty() { convert_key(&key, strategies.conversion_strategy) } else { key };
            if renamed.insert(key.clone(), value).is_some() {
                return Err(Failure::transient(format!("two values have the key {key:?}; rewrite their keys")));
            }
        }
        renamed.into_iter().try_for_each(|(key, value)| self.insert(&key, value, strategies))
    }

    fn insert(&mut self, key: &str, value: Vec<u8>, strategies: Strategies) -> Result<(), Failure> {
        self.key_count += 1;
        self.byte_count += key.len() + value.len();
        if self.key_count > MAX_SELECTED_KEYS || self.byte_count > MAX_SELECTED_BYTES {
            return Err(too_many_values());
        }
        if key.is_empty() || key.len() > MAX_KEY_BYTES || !key.chars().all(is_key_char) {
            return Err(Failure::transient(format!("{key:?} is not a valid key for a Secret; rewrite it")));
        }
        let value = decode(value, strategies.decoding_strategy)
            .ok_or_else(|| Failure::transient(format!("the value for {key:?} does not match its decodingStrategy")))?;
        if strategies.null_byte_policy == NullBytePolicy::Fail && value.contains(&0) {
            return Err(Failure::transient(format!("the value for {key:?} contains a NUL byte")));
        }
        self.values.insert(key.to_owned(), value);
        Ok(())
    }
}

fn too_many_values() -> Failure {
    Failure::transient(format!(
        "an ExternalSecret may select at most {MAX_SELECTED_KEYS} values and {} MiB; split it",
        MAX_SELECTED_BYTES >> 20
    ))
}

fn json_bytes(value: &Value) -> Vec<u8> {
    match value {
        Value::Null => Vec::new(),
        Value::String(text) => text.clone().into_bytes(),
        other => other.to_string().into_bytes(),
    }
}

fn field_bytes(field: &Field) -> Vec<u8> {
    match field {
        Field::Bytes(bytes) => bytes.clone(),
        Field::Json(value) => json_bytes(value),
    }
}

fn to_json(secret: &RemoteSecret) -> Result<Vec<u8>, Failure> {
    let mut object = Map::new();
    for (name, field) in &secret.fields {
        let value = match field {
            Field::Json(value) => value.clone(),
            Field::Bytes(bytes) => std::str::from_utf8(bytes).map(Value::from).map_err(|_| {
                Failure::transient(format!(
                    "the field {name:?} is binary, so it has no JSON form; select it with property"
                ))
            })?,
        };
        object.insert(name.clone(), value);
    }
    Ok(Value::Object(object).to_string().into_bytes())
}

/// Selects the field that is named `property`, or else follows `property` as a dotted path.
fn property(secret: &RemoteSecret, reference: &RemoteRef) -> Result<Vec<u8>, Failure> {
    let RemoteRef { key, property, .. } = reference;
    let nested = || {
        let (name, path) = property.split_once('.')?;
        let Field::Json(root) = secret.fields.get(name)? else { return None };
        let value = path.split('.').try_fold(root, |value, step| match value {
            Value::Array(items) => items.get(step.parse::<usize>().ok()?),
            _ => value.get(step),
        });
        value.map(json_bytes)
    };
    let value = secret.fields.get(property).map(field_bytes).or_else(nested);
    value.ok_or_else(|| Failure::transient(format!("the secret {key:?} has no property {property:?}")))
}

fn extract(secret: &RemoteSecret, reference: &RemoteRef) -> Result<Vec<(String, Vec<u8>)>, Failure> {
    if reference.property.is_empty() {
        return Ok(secret.fields.iter().map(|(name, field)| (name.clone(), field_bytes(field))).collect());
    }
    let object: Map<String, Value> = serde_json::from_slice(&property(secret, reference)?)
        .map_err(|_| Failure::transient(format!("the property {:?} is not a JSON object", reference.property)))?;
    Ok(object.iter().map(|(name, value)| (name.clone(), json_bytes(value))).collect())
}

fn rewrite(
    step: &Rewrite,
    pairs: &mut [(String, Vec<u8>)],
    renderer: &Renderer,
    deadline: Instant,
) -> Result<(), Failure> {
    let too_long = || Failure::transient(format!("a rewrite handles keys of at most {MAX_REWRITTEN_BYTES} bytes"));
    let mut rename = |new_key: &dyn Fn(&str) -> Result<String, Failure>| {
        for (key, _) in pairs.iter_mut() {
            if Instant::now() > deadline {
                return Err(Failure::transient(format!("the rewrites took more than {REWRITE_TIMEOUT:?}")));
            }
            let renamed = (key.len() <= MAX_REWRITTEN_BYTES).then(|| new_key(key)).transpose()?;
            *key = renamed.filter(|renamed| renamed.len() <= MAX_REWRITTEN_BYTES).ok_or_else(too_long)?;
        }
        Ok(())
    };
    match step {
        Rewrite::Regexp { target, .. } if target.len() > MAX_REWRITTEN_BYTES => Err(too_long()),
        Rewrite::Regexp { source, target } => {
            let pattern = compile_pattern(source)?;
            rename(&|key| Ok(pattern.replace_all(key, target.as_str()).into_owned()))
        }
        Rewrite::Transform { template } => rename(&|key| {
            let input = Renderer::input(&Values::from([("value".to_owned(), key.into())]));
            String::from_utf8(renderer.render(template, &input)?)
                .map_err(|_| Failure::transient(format!("the new key for {key:?} is not UTF-8; change the transform")))
        }),
    }
}

fn is_key_char(character: char) -> bool {
    character.is_ascii_alphanumeric() || matches!(character, '-' | '_' | '.')
}

fn convert_key(key: &str, conversion: Conversion) -> String {
    let convert = |character: char| match conversion {
        _ if is_key_char(character) => character.to_string(),
        Conversion::Default => "_".to_owned(),
        Conversion::Unicode => format!("_U{:04x}_", u32::from(character)),
    };
    key.chars().map(convert).collect()
}

/// Decodes Base64 that may be split into lines.
pub(crate) fn decode_base64(encoding: &Encoding, text: &[u8]) -> Option<Vec<u8>> {
    let text: Vec<u8> = text.iter().copied().filter(|byte| !matches!(byte, b'\r' | b'\n')).collect();
    encoding.decode(&text).ok()
}

fn decode(value: Vec<u8>, decoding: Decoding) -> Option<Vec<u8>> {
    match decoding {
        Decoding::None => Some(value),
        Decoding::Base64 => decode_base64(&BASE64, &value),
        Decoding::Base64Url => decode_base64(&BASE64URL, &value),
        Decoding::Auto => decode_base64(&BASE64, &value).or_else(|| decode_base64(&BASE64URL, &value)).or(Some(value)),
    }
}

#[cfg(test)]
mod tests;
