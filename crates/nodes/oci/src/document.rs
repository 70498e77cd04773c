//! Parses the JSON documents of images as Go's `encoding/json` does, with which builders and containerd read them.
//!
//! A key matches a field in any letter case, a null is ignored, and the last of repeated keys wins, except that objects
//! are merged. The keys of maps, such as labels, keep their case. A stricter parser would miss a `user`, and run the
//! container as root.

use std::fmt;

use serde::de::value::{MapDeserializer, SeqDeserializer};
use serde::de::{DeserializeOwned, IntoDeserializer, MapAccess, Visitor};
use serde::{Deserialize, Deserializer, forward_to_deserialize_any};
use serde_json::value::RawValue;

use crate::Error;

/// Parses a manifest, an index or a configuration.
///
/// # Errors
/// [`Error::Malformed`] if the bytes are not JSON of this form.
pub fn parse_document<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, Error> {
    let text = String::from_utf8_lossy(bytes);
    let root: &RawValue = serde_json::from_str(&text).map_err(Error::malformed)?;
    T::deserialize(Field::new(root)).map_err(Error::malformed)
}

/// The values that a document gives for one field.
struct Field<'de> {
    earlier: Vec<&'de RawValue>,
    last: &'de RawValue,
}

impl<'de> Field<'de> {
    fn new(value: &'de RawValue) -> Self {
        Self { earlier: Vec::new(), last: value }
    }
}

fn is_null(value: &RawValue) -> bool {
    value.get() == "null"
}

impl<'de> IntoDeserializer<'de, serde_json::Error> for Field<'de> {
    type Deserializer = Self;

    fn into_deserializer(self) -> Self {
        self
    }
}

impl<'de> Deserializer<'de> for Field<'de> {
    type Error = serde_json::Error;

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Self::Error> {
        self.last.deserialize_any(visitor)
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Self::Error> {
        if is_null(self.last) { visitor.visit_none() } else { visitor.visit_some(self) }
    }

    fn deserialize_seq<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Self::Error> {
        let items = Vec::<&RawValue>::deserialize(self.last)?;
        visitor.visit_seq(SeqDeserializer::new(items.into_iter().map(Field::new)))
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _name: &'static str,
        names: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Self::Error> {
        let mut values = vec![Vec::new(); names.len()];
        for object in self.earlier.into_iter().chain([self.last]) {
            object.deserialize_map(FieldCollector { names, values: &mut values })?;
        }
        let fields = names.iter().zip(values).filter_map(|(name, mut earlier)| {
            let last = earlier.pop()?;
            Some((*name, Field { earlier, last }))
        });
        visitor.visit_map(MapDeserializer::new(fields))
    }

    forward_to_deserialize_any! {
        bool i8 i16 i32 i64 i128 u8 u16 u32 u64 u128 f32 f64 char str string bytes byte_buf unit unit_struct
        newtype_struct tuple tuple_struct map enum identifier ignored_any
    }
}

/// Appends each value of an object to the list of the field that its key names.
struct FieldCollector<'a, 'de> {
    names: &'static [&'static str],
    values: &'a mut [Vec<&'de RawValue>],
}

impl<'de> Visitor<'de> for FieldCollector<'_, 'de> {
    type Value = ();

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("an object")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut object: A) -> Result<(), A::Error> {
        while let Some((key, value)) = object.next_entry::<String, &'de RawValue>()? {
            if let Some(index) = self.names.iter().position(|name| name.eq_ignore_ascii_case(&key))
                && !is_null(value)
            {
                self.values[index].push(value);
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::ManifestOrIndex;
    use crate::{Digest, Document};

    #[test]
    fn the_user_is_found_wherever_go_finds_it() {
        for members in [
            r#""config": {"User": "1000"}"#,
            r#""CONFIG": {"user": "1000"}"#,
            r#""config": {"User": "0", "user": "1000"}"#,
            r#""config": {"User": "1000", "user": null}"#,
            r#""config": {"User": "1000"}, "Config": {"Cmd": null}"#,
            r#""config": {"\u0075ser": "1000"}, "container_config": {"User": "0"}"#,
        ] {
            let text = format!(r#" {{{members}, "rootfs": {{}}}} "#);
            assert_eq!(parse_document::<Document>(text.as_bytes()).unwrap().config.user, "1000", "{members}");
        }
    }

    #[test]
    fn fields_match_in_any_case_and_the_keys_of_maps_keep_theirs() {
        let digest = Digest::of(b"");
        let text = format!(
            r#"{{"config": {{"cmd": ["a"], "ENV": ["b=C"], "labels": {{"Key": "1", "key": "2"}}, "volumes": {{"/D": {{}}}}}},
                "RootFS": {{"Diff_IDs": ["{digest}"]}}}}"#
        );
        let Document { config, rootfs } = parse_document(text.as_bytes()).unwrap();
        assert_eq!([config.cmd, config.env], [["a"], ["b=C"]]);
        assert_eq!(config.labels.keys().chain(config.volumes.keys()).collect::<Vec<_>>(), ["Key", "key", "/D"]);
        assert_eq!(rootfs.diff_ids, std::slice::from_ref(&digest));

        let text = format!(r#"{{"Manifests": [{{"Digest": "{digest}", "Size": 7, "Platform": {{"OS": "linux"}}}}]}}"#);
        let entry = parse_document::<ManifestOrIndex>(text.as_bytes()).unwrap().manifests.unwrap().remove(0);
        assert_eq!((entry.digest, entry.size, entry.platform.unwrap().os.as_str()), (digest, 7, "linux"));
    }

    #[test]
    fn malformed_documents_are_rejected() {
        let deep = format!(r#"{{"config": {{"Volumes": {{"/": {}{}}}}}}}"#, "[".repeat(100_000), "]".repeat(100_000));
        for (text, expected) in [
            ("{", "EOF while parsing"),
            ("[]", "expected an object"),
            ("{}", "missing field `rootfs`"),
            (r#"{"config": {"user": 1000}}"#, "expected a string"),
            (r#"{"config": {"cmd": "a"}}"#, "expected a sequence"),
            (deep.as_str(), "recursion limit exceeded"),
        ] {
            let error = parse_document::<Document>(text.as_bytes()).unwrap_err();
            assert!(matches!(&error, Error::Malformed(message) if message.contains(expected)), "{error}");
        }
    }
}
