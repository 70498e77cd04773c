use super::*;
use ring::digest::SHA256_OUTPUT_LEN;

fn key(byte: u8) -> Key {
    Key::new(&[byte; vault::KEY_BYTES])
}

fn records() -> Vec<Record> {
    vec![
        Record::Manifest("{}".into()),
        Record::Object { path: "core/secrets/default/a".into(), json: "top secret".into() },
        Record::File { path: "a.img".into(), size: 1 << 40 },
        Record::Data { offset: 1 << 39, bytes: "data".into() },
    ]
}

fn write(records: &[Record], key: Option<Key>) -> Vec<u8> {
    let mut writer = Writer::new(Vec::new(), Kind::Server, key).unwrap();
    records.iter().for_each(|record| writer.write(record).unwrap());
    writer.finish().unwrap()
}

fn read(bytes: &[u8], keys: &[Key]) -> Result<Vec<Record>> {
    let mut reader = Reader::open(bytes)?;
    if !keys.is_empty() {
        reader.decrypt_with(keys)?;
    }
    std::iter::from_fn(|| reader.next_record().transpose()).collect()
}

#[test]
fn every_truncation_and_every_changed_byte_is_rejected() {
    for keys in [vec![], vec![key(1)]] {
        let bytes = write(&records(), keys.first().cloned());
        assert_eq!(read(&bytes, &keys).unwrap(), records());
        for index in 0..bytes.len() {
            let error = read(&bytes[..index], &keys).unwrap_err();
            assert!(matches!(error, Error::Truncated) || index < MAGIC.len(), "{index}: {error}");
            let mut changed = bytes.clone();
            changed[index] ^= 1;
            assert!(read(&changed, &keys).is_err(), "{index}");
            assert!(Reader::open(changed.as_slice()).and_then(Reader::verify_checksum).is_err(), "{index}");
        }
        assert!(matches!(read(&[&bytes[..], b"x"].concat(), &keys), Err(Error::Damaged(_))));
    }
}

#[test]
fn an_encrypted_archive_needs_its_key_and_cannot_be_edited_with_a_new_checksum() {
    let mut bytes = write(&records(), Some(key(1)));
    assert!(matches!(read(&bytes, &[key(2)]), Err(Error::MissingKey(id)) if id == key(1).id()));
    assert_eq!(read(&bytes, &[key(2), key(1)]).unwrap(), records());

    let checksum_start = bytes.len() - SHA256_OUTPUT_LEN;
    bytes[checksum_start - 30] ^= 1;
    let checksum = ring::digest::digest(&SHA256, &bytes[..checksum_start]);
    bytes[checksum_start..].copy_from_slice(checksum.as_ref());
    Reader::open(bytes.as_slice()).unwrap().verify_checksum().unwrap();
    assert!(matches!(read(&bytes, &[key(1)]), Err(Error::Damaged("a block fails authentication"))));
    assert!(matches!(read(&write(&records(), None), &[key(1)]), Err(Error::Damaged("it is not encrypted"))));
}

#[test]
fn a_newer_format_an_aborted_archive_and_an_oversized_block_have_their_own_errors() {
    let mut newer = write(&[], None);
    newer[MAGIC.len() + 3] = 3;
    assert!(matches!(read(&newer, &[]), Err(Error::NewerFormat(3))));

    let mut aborted = Vec::new();
    Writer::new(&mut aborted, Kind::Server, None).unwrap().abort("the disk is full").unwrap();
    assert!(matches!(read(&aborted, &[]), Err(Error::Aborted(reason)) if reason == "the disk is full"));

    let mut oversized = Vec::new();
    Writer::new(&mut oversized, Kind::Cluster, None).unwrap();
    let mut encoder = DeflateEncoder::new(Vec::new(), Compression::fast());
    encoder.write_all(&vec![0; 2 * MAX_BLOCK_BYTES]).unwrap();
    oversized.extend(frame(&encoder.finish().unwrap()));
    assert!(matches!(read(&oversized, &[]), Err(Error::Damaged("a block cannot be decompressed"))));
}

#[test]
fn the_export_of_a_private_cluster_has_a_version_that_earlier_releases_refuse() {
    let bytes = Writer::for_private_cluster(Vec::new()).unwrap().finish().unwrap();
    assert_eq!(bytes[MAGIC.len()..][..4], [0, 0, 0, 2]);
    assert!(read(&bytes, &[]).unwrap().is_empty());
}
